import assert from 'node:assert/strict';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import * as fc from 'fast-check';
import { isFinished } from './conditions.ts';
import { indexOf } from './restart.ts';
import { liveAttempts, SimulatedCluster, specOf } from './testing/simulated-cluster.ts';

/** A random event: the operator crashes after `writes` writes, or the cluster changes. */
const step = fc.oneof(
  { weight: 6, arbitrary: fc.record({ kind: fc.constant('operator' as const), writes: fc.nat(5) }) },
  { weight: 3, arbitrary: fc.record({ kind: fc.constant('run' as const), pod: fc.nat(3), ready: fc.boolean() }) },
  {
    weight: 3,
    arbitrary: fc.record({
      kind: fc.constant('end' as const),
      pod: fc.nat(3),
      // Favor retryable exit codes, since a permanent failure ends the scenario.
      code: fc.oneof(
        { weight: 9, arbitrary: fc.constantFrom(0, 1, 10, 137) },
        fc.constantFrom(...Object.values(exitCodes)),
      ),
    }),
  },
  { weight: 3, arbitrary: fc.record({ kind: fc.constant('settle' as const) }) },
  { weight: 1, arbitrary: fc.record({ kind: fc.constant('lose' as const), pod: fc.nat(2) }) },
  { weight: 2, arbitrary: fc.record({ kind: fc.constant('remove' as const), pod: fc.nat(3) }) },
  { weight: 1, arbitrary: fc.record({ kind: fc.constant('ask' as const), pod: fc.nat(3) }) },
  { weight: 1, arbitrary: fc.record({ kind: fc.constant('evict' as const), pod: fc.nat(3) }) },
  {
    weight: 1,
    arbitrary: fc.record({ kind: fc.constant('schedule' as const), pod: fc.nat(3), schedulable: fc.boolean() }),
  },
  { weight: 2, arbitrary: fc.record({ kind: fc.constant('wait' as const), seconds: fc.nat(400) }) },
  { weight: 1, arbitrary: fc.record({ kind: fc.constant('suspend' as const), value: fc.boolean() }) },
);
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never;

function inject(cluster: SimulatedCluster, what: Step): void {
  if (what.kind === 'operator') {
    cluster.reconcileOnce(what.writes);
    return;
  }
  if (what.kind === 'wait') {
    cluster.nowMs += what.seconds * 1000;
    return;
  }
  if (what.kind === 'settle') {
    for (const name of cluster.podNames) if (cluster.pod(name).status?.phase === undefined) cluster.run(name);
    return void cluster.reconcileOnce();
  }
  if (what.kind === 'lose') {
    return cluster.testify({ pod: cluster.podNames[0] ?? '', lostPeer: { rank: what.pod, message: 'silent' } });
  }
  if (what.kind === 'suspend') return cluster.edit({ suspend: what.value });
  const name = cluster.podNames[what.pod % Math.max(1, cluster.podNames.length)];
  if (name === undefined) return;
  const phase = cluster.pod(name).status?.phase;
  if (what.kind === 'remove') return cluster.remove(name);
  if (what.kind === 'ask') return cluster.requestDeletion(name);
  if (what.kind === 'evict') return cluster.evict(name, 'PreemptionByScheduler');
  if (phase === 'Failed' || phase === 'Succeeded') return;
  const noCapacity = { reason: 'Unschedulable', message: '0/1 nodes are available' } as const;
  if (what.kind === 'schedule') {
    if (phase === undefined || phase === 'Pending') cluster.schedule(name, what.schedulable ? undefined : noCapacity);
  } else if (what.kind === 'run') cluster.run(name, what.ready);
  else cluster.terminate(name, what.code);
}

/** Stops injecting faults: resumes the job, lets all workers succeed, and completes pending deletions. */
function runToCompletion(cluster: SimulatedCluster): void {
  cluster.edit({ suspend: false });
  for (let i = 0; i < 60 && !isFinished(cluster.status); i++) {
    cluster.reconcile();
    for (const name of cluster.podNames) {
      if (cluster.pod(name).metadata.deletionTimestamp !== undefined) cluster.remove(name);
      else if (cluster.pod(name).status?.phase !== 'Failed') cluster.terminate(name, 0);
    }
    cluster.nowMs += 400_000;
  }
  cluster.reconcile();
  for (const name of cluster.podNames)
    if (cluster.pod(name).metadata.deletionTimestamp !== undefined) cluster.remove(name);
  cluster.reconcile();
}

describe('planJob under random faults', () => {
  it('terminates, respects maxRestarts, never has two live pods of one rank, and converges', () => {
    fc.assert(
      fc.property(
        fc.array(step, { maxLength: 80, size: 'max' }),
        fc.nat(4),
        fc.nat(3),
        (steps, maxRestarts, warmth) => {
          const cluster = new SimulatedCluster(specOf({ workers: { replicas: 3 }, failurePolicy: { maxRestarts } }));
          // Most scenarios begin with a running job, since only that has its pods replaced.
          for (let i = 0; i < 3 * warmth; i++) inject(cluster, { kind: 'settle' });
          let resumes = 0;
          let attempt = cluster.status.attempt ?? 0;
          for (const what of steps) {
            if (what.kind === 'suspend' && !what.value) resumes += 1;
            inject(cluster, what);
            const undeleted = cluster.pods.list().filter(({ metadata }) => metadata.deletionTimestamp === undefined);
            assert.equal(new Set(undeleted.map(indexOf)).size, undeleted.length, cluster.podNames.join());
            if (cluster.status.recovery === undefined) assert.ok(liveAttempts(undeleted).size <= 1, 'two live groups');
            const now = cluster.status.attempt ?? 0;
            assert.ok(now === attempt || now === attempt + 1, `attempt went from ${attempt} to ${now}`);
            attempt = now;
            const { counted, uncounted = 0 } = { counted: 0, ...cluster.status.restarts };
            assert.ok(counted <= maxRestarts, `${counted} restarts of ${maxRestarts}`);
            assert.ok(
              attempt <= 1 + counted + uncounted + resumes,
              `attempt ${attempt} with ${counted} restarts, ${uncounted} uncounted, ${resumes} resumes`,
            );
          }
          runToCompletion(cluster);
          assert.ok(isFinished(cluster.status), `never ended: ${JSON.stringify(cluster.status)}`);
          assert.equal(cluster.reconcileOnce(), 0);
          assert.equal(liveAttempts(cluster.pods.list()).size, 0);
          const { phase, failures = [] } = cluster.status;
          if (phase === 'Failed') assert.ok(failures.length > 0);
        },
      ),
      { numRuns: 400 },
    );
  });
});
