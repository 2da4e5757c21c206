import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { hasQuota } from '../../kube/kueue.ts';
import { isActive } from '../placement/membership.ts';
import { discardingTemplate } from '../testing/simulated-cluster.ts';
import { SimulatedNodes } from '../testing/simulated-nodes.ts';

const mistakes = [{ cleanup: { pods: 'Some' } }, { memory: { sharding: 'Full' } }];
const correction = { cleanup: {}, memory: {} };

/** The pauses fall before and after a pod's grace period, the detection of a lost node, and the pod's toleration. */
const pauseSeconds = fc.oneof(fc.nat(5), fc.nat(120), fc.nat(500));
const scenarios = fc
  .record({
    order: fc.shuffledSubarray(['refusal', 'nodeLoss', 'preemption'] as const, { minLength: 3 }),
    pausesSeconds: fc.tuple(pauseSeconds, pauseSeconds, pauseSeconds),
    mistake: fc.constantFrom(...mistakes),
    fault: fc.constantFrom('off', 'off', 'apiCut', 'runtimeDead', 'deleted'),
    replicas: fc.integer({ min: 1, max: 3 }),
    nodeIndex: fc.nat(2),
    ignoresSigterm: fc.boolean(),
  })
  // A single worker needs no shared storage, so its sharding is not refused.
  .filter(({ mistake, replicas }) => replicas > 1 || !('memory' in mistake));
type Scenario = typeof scenarios extends fc.Arbitrary<infer T> ? T : never;

/** A job in Kueue that trains, and has a spare node. Worker i is on node ni. */
function training(replicas: number): SimulatedNodes {
  const cluster = new SimulatedNodes(
    replicas + 1,
    { replicas, template: discardingTemplate },
    { scheduling: { queueName: 'gpus' }, checkpoint: {} },
  );
  cluster.advance(100);
  assert.equal(cluster.status.phase, 'Running');
  return cluster;
}

/** `advance` throws if the operator does not converge. */
function simulate({ order, pausesSeconds, mistake, fault, replicas, nodeIndex, ignoresSigterm }: Scenario): void {
  const cluster = training(replicas);
  const kueue = cluster.kueue!;
  cluster.ignoresSigterm = ignoresSigterm;
  // Kueue admits a valid job again at once, so the release must be seen when the operator writes it.
  let owesQuota = false;
  kueue.onWrite = () => {
    if (hasQuota(kueue.workload)) return;
    owesQuota = false;
    assert.ok(!cluster.pods.list().some(isActive), 'the quota was released before all pods were told to stop');
  };
  const events = {
    refusal: () => cluster.edit(mistake),
    nodeLoss: () => cluster.breakNode(`n${nodeIndex % replicas}`, fault),
    preemption: () => {
      owesQuota = hasQuota(kueue.workload);
      if (owesQuota) kueue.evict('Preempted');
    },
  };
  for (const [at, event] of order.entries()) {
    events[event]();
    cluster.advance(pausesSeconds[at]!);
  }
  cluster.advance(120);
  assert.equal(cluster.condition('Accepted'), 'False Invalid');
  assert.ok(!owesQuota, 'the preempted job still has its quota');

  cluster.edit(correction);
  assert.ok(Number.isFinite(cluster.downtimeSeconds(900)), 'the corrected job does not train');
}

describe('a job in Kueue that loses a node', () => {
  it('releases its quota after a refusal and a preemption in any order, and trains once it is corrected', () => {
    fc.assert(fc.property(scenarios, simulate), { numRuns: 100, seed: 1 });
  });

  it('does so in 3,000 scenarios @long', function () {
    this.timeout(1_800_000);
    fc.assert(fc.property(scenarios, simulate), { numRuns: 3000 });
  });

  it('releases its quota when it is preempted while a finalizer delays its deletion', () => {
    const cluster = training(3);
    const { job, jobs, kueue } = cluster;
    const deleted = { deletionTimestamp: new Date(cluster.nowMs).toISOString(), finalizers: ['example.com/hold'] };
    jobs.put({ ...job!, metadata: { ...job!.metadata, ...deleted, resourceVersion: 'deleted' } });
    cluster.breakNode('n0', 'off');
    cluster.advance(90);
    kueue!.evict('Preempted');
    cluster.advance(900);
    assert.deepEqual([hasQuota(kueue!.workload), cluster.podNames], [false, []]);
  });

  it('keeps its quota and its worker through a refusal and a correction if only the kubelet is unreachable', () => {
    const cluster = training(1);
    cluster.edit(mistakes[0]!);
    cluster.breakNode('n0', 'apiCut');
    cluster.advance(600);
    assert.ok(cluster.pod('vgg-w0-a1').metadata.deletionTimestamp, 'Kubernetes has begun to evict the pod');
    assert.ok(hasQuota(cluster.kueue!.workload));
    cluster.edit(correction);
    cluster.advance(60);
    assert.deepEqual([cluster.status.phase, cluster.status.attempt], ['Running', 1]);
  });
});
