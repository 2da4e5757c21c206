import assert from 'node:assert/strict';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import * as fc from 'fast-check';
import { hasEnded } from '../kube/core.ts';
import { isFinished, isTrue } from './conditions.ts';
import { isActive } from './placement/membership.ts';
import { liveAttempts, runningCluster, SimulatedCluster, specOf } from './testing/simulated-cluster.ts';
import { indexOf } from './worker-pod.ts';

const validFields = { memory: {}, cleanup: {} };
/** The first edit fails the schema. The second passes the schema, but the job lacks shared storage. */
const invalidFields = [{ cleanup: { pods: 'Some' } }, { memory: { sharding: 'Full' } }];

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
  {
    weight: 2,
    arbitrary: fc.record({
      kind: fc.constant('edit' as const),
      fields: fc.constantFrom<object>(validFields, validFields, ...invalidFields),
      suspend: fc.constantFrom(false, false, true),
    }),
  },
  { weight: 1, arbitrary: fc.record({ kind: fc.constant('catchUp' as const) }) },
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
  if (what.kind === 'edit') return cluster.edit({ ...validFields, ...what.fields, suspend: what.suspend });
  if (what.kind === 'catchUp') return catchUp(cluster);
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

/** Reconciles until nothing is left to write, and completes the deletions that the operator has requested. */
function catchUp(cluster: SimulatedCluster): void {
  cluster.reconcile();
  for (const { metadata } of cluster.pods.list()) if (metadata.deletionTimestamp) cluster.remove(metadata.name);
  cluster.reconcile();
}

/** Stops injecting faults: corrects and resumes the job, lets all workers succeed, and completes pending deletions. */
function runToCompletion(cluster: SimulatedCluster): void {
  cluster.edit({ ...validFields, suspend: false });
  for (let i = 0; i < 60 && !isFinished(cluster.status); i++) {
    cluster.reconcile();
    for (const name of cluster.podNames) {
      if (cluster.pod(name).metadata.deletionTimestamp !== undefined) cluster.remove(name);
      else if (cluster.pod(name).status?.phase !== 'Failed') cluster.terminate(name, 0);
    }
    cluster.nowMs += 400_000;
  }
  catchUp(cluster);
}

const isSuspended = ({ job }: SimulatedCluster) => (job!.spec as { suspend?: boolean }).suspend === true;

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
          // Only single reconciles show that the attempt number never skips.
          for (const what of steps.filter(({ kind }) => kind !== 'catchUp')) {
            const wasSuspended = isSuspended(cluster);
            inject(cluster, what);
            if (wasSuspended && !isSuspended(cluster)) resumes += 1;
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

  it('stops a suspended job whatever its spec is, and counts the workers of a refused job', () => {
    fc.assert(
      fc.property(fc.array(step, { maxLength: 60, size: 'max' }), (steps) => {
        const cluster = runningCluster({ workers: { replicas: 3 } });
        const suspendedPods = new Set<string>();
        for (const what of [...steps, { kind: 'catchUp' } as const]) {
          inject(cluster, what);
          const { status, podNames } = cluster;
          if (isTrue(status, 'Suspended')) for (const name of podNames) suspendedPods.add(name);
          if (what.kind !== 'catchUp') continue;

          const pods = cluster.pods.list();
          const isRefused = cluster.condition('Accepted') === 'False Invalid';
          const ready = status.workers?.ready ?? 0;
          if (isRefused) assert.ok(ready <= pods.filter(isActive).length, `${ready} workers are ready`);
          if (isFinished(status)) continue;
          if (isSuspended(cluster)) assert.deepEqual([status.phase, podNames], ['Suspended', []]);
          assert.deepEqual(suspendedPods.intersection(new Set(podNames)), new Set());
          if (isRefused) assert.equal(status.waiting?.for, 'User');
          if (isRefused && pods.some(hasEnded)) assert.equal(status.phase, 'Pending');
        }
      }),
      { numRuns: 400 },
    );
  });
});
