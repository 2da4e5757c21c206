import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { hostnameLabel } from '../../kube/core.ts';
import { conditionOf } from '../conditions.ts';
import { completeRestart, runningCluster } from '../testing/simulated-cluster.ts';
import { SimulatedNodes } from '../testing/simulated-nodes.ts';

const fixed = { replicas: 3 };
const elastic = { replicas: 3, minReplicas: 1 };

/** Worker i is on node ni. */
function training(nodes: number, workers: object, spec?: object): SimulatedNodes {
  const cluster = new SimulatedNodes(nodes, workers, spec);
  cluster.advance(50);
  assert.equal(cluster.status.phase, 'Running');
  return cluster;
}

/** Another workload has the only other node, and a second pod of it waits for any node that becomes free. */
function trainingOnFullCluster(workers: { replicas: number }): SimulatedNodes {
  const cluster = training(workers.replicas + 1, workers);
  cluster.addForeignPod();
  cluster.addForeignPod();
  return cluster;
}

/** Asserts that the job keeps its pods, and completes a step in each second. */
function assertUndisturbed(cluster: SimulatedNodes, seconds: number): void {
  const { podNames, step } = cluster;
  cluster.advance(seconds);
  assert.deepEqual([cluster.podNames, cluster.step - step], [podNames, seconds]);
}

const overdueMessage = ({ status }: Pick<SimulatedNodes, 'status'>) =>
  conditionOf(status, 'CheckpointOverdue')!.message;

describe('a node without S3', () => {
  const loss = fc.record({
    replicas: fc.integer({ min: 1, max: 4 }),
    isElastic: fc.boolean(),
    isSharded: fc.boolean(),
    startupSeconds: fc.constantFrom(60, 900),
    spareNodes: fc.nat(2),
    foreignPods: fc.nat(3),
    /** For each node, when it loses S3 and for how long. */
    losses: fc.array(fc.record({ startSeconds: fc.nat(100), seconds: fc.constantFrom(0, 40, 120, 240) }), {
      minLength: 4,
      maxLength: 4,
    }),
  });
  const costsNothing = fc.property(loss, ({ replicas, isElastic, startupSeconds, losses, ...site }) => {
    const workers = { replicas, ...(isElastic && { minReplicas: 1 }) };
    const cluster = training(replicas + site.spareNodes, workers, { limits: { startupSeconds } });
    cluster.isSharded = site.isSharded;
    for (let count = 0; count < site.foreignPods; count++) cluster.addForeignPod();
    for (let second = 0; second < 450; second++) {
      for (const [index, { startSeconds, seconds }] of losses.entries()) {
        if (second === startSeconds) cluster.breakNode(`n${index}`, 'noStorage');
        if (second === startSeconds + seconds) cluster.healNode(`n${index}`);
      }
      assertUndisturbed(cluster, 1);
    }
    assert.notEqual(conditionOf(cluster.status, 'CheckpointOverdue')?.status, 'True');
  });

  it('costs no node and no step for up to four minutes', () => fc.assert(costsNothing, { numRuns: 12, seed: 1 }));

  it('costs none in 300 scenarios @long', () => fc.assert(costsNothing, { numRuns: 300 }));

  it('is named in the status for five minutes, and then left for a spare', () => {
    const cluster = training(4, fixed);
    cluster.breakNode('n0', 'noStorage');
    assertUndisturbed(cluster, 300);
    assert.match(overdueMessage(cluster), /node n0 cannot reach S3, but .* can \(n1, n2\); .* add a node or drain n0/);
    cluster.advance(60);
    assert.partialDeepStrictEqual(cluster.status, { phase: 'Running', avoidedNodes: { names: ['n0'] } });
    assert.match(cluster.status.failures![0]!.message, /ETIMEDOUT; the same works on node n1$/);
    assert.equal(cluster.condition('CheckpointOverdue'), 'False Written');
  });

  it('is named with the price of a drain, if the job has no snapshots', () => {
    const warns = (sharding: string, failurePolicy = {}) => {
      const cluster = runningCluster({ failurePolicy });
      for (const [index, name] of cluster.podNames.entries()) cluster.pod(name).spec.nodeName = `n${index}`;
      cluster.report = { job: { uid: 'job-1', attempt: 1 }, step: 2, totalSteps: 3, engine: 'xla', sharding };
      const outage = { service: 'Storage', message: 'ETIMEDOUT' } as const;
      cluster.testify({ pod: 'vgg-w0-a1', outage, reachesStorage: false }, { pod: 'vgg-w1-a1', reachesStorage: true });
      cluster.reconcile();
      cluster.nowMs += 20_000;
      cluster.reconcile();
      assert.match(overdueMessage(cluster), /drain n0.*Unsaved steps: 2$/);
      return overdueMessage(cluster).includes('replacing a worker loses the unsaved steps');
    };
    const recreating = { restartStrategy: 'Recreate' };
    assert.deepEqual([warns('Full'), warns('None', recreating), warns('None')], [true, true, false]);
  });

  it('is left if it cannot write its shards, also if someone has cordoned it', () => {
    const cluster = training(4, fixed);
    cluster.isSharded = true;
    cluster.breakNode('n2', 'noStorage');
    cluster.cordon('n2');
    cluster.advance(360);
    assert.partialDeepStrictEqual(cluster.status, { phase: 'Running', avoidedNodes: { names: ['n2'] } });
  });

  it('is kept while no other node can have room, and left as soon as a node joins', () => {
    for (const workers of [fixed, { ...elastic, minReplicas: 3 }]) {
      const cluster = new SimulatedNodes(4, workers);
      cluster.breakNode('n3', 'deleted');
      cluster.advance(50);
      cluster.breakNode('n0', 'noStorage');
      assertUndisturbed(cluster, 1200);
      assert.match(overdueMessage(cluster), /add a node or drain n0/);
      cluster.healNode('n3');
      cluster.advance(70);
      assert.deepEqual([cluster.workerNodes, cluster.status.phase], [['n1', 'n2', 'n3'], 'Running']);
    }
  });

  it('is left by an elastic job without a free node, which shrinks', () => {
    const cluster = training(3, elastic);
    cluster.breakNode('n0', 'noStorage');
    assertUndisturbed(cluster, 300);
    cluster.advance(100);
    assert.deepEqual([cluster.workerNodes, cluster.status.phase], [['n1', 'n2'], 'Running']);
  });

  it('is blamed although Kueue has pinned the pod to it, because Kueue then assigns another node', () => {
    const cluster = training(4, fixed);
    cluster.pod('vgg-w0-a1').spec.nodeSelector = { [hostnameLabel]: 'n0' };
    cluster.breakNode('n0', 'noStorage');
    cluster.advance(360);
    assert.deepEqual(cluster.status.avoidedNodes?.names, ['n0']);
  });

  it('is left for a node that the job avoided when it created the pod, more than an hour ago', () => {
    const cluster = training(3, { replicas: 2 });
    cluster.breakNode('n0', 'noStorage');
    cluster.advance(360);
    cluster.healNode('n0');
    cluster.advance(3600);
    cluster.breakNode('n2', 'noStorage');
    cluster.advance(360);
    assert.deepEqual(cluster.workerNodes, ['n0', 'n1']);
  });

  it('is kept while another node of the job lacks S3 too, and for five minutes after that', () => {
    const cluster = training(5, fixed);
    for (const node of ['n0', 'n1']) cluster.breakNode(node, 'noStorage');
    assertUndisturbed(cluster, 1200);
    assert.match(overdueMessage(cluster), /the nodes n0, n1 cannot reach S3, but .* can \(n2\)/);
    cluster.healNode('n1');
    assertUndisturbed(cluster, 300);
    cluster.advance(60);
    assert.deepEqual(cluster.status.avoidedNodes?.names, ['n0']);
  });

  it('gets its five minutes although writes had failed for longer while S3 still answered', () => {
    const cluster = training(4, fixed);
    const outage = { service: 'Storage', message: 'HTTP 503' } as const;
    const witnesses = ['vgg-w1-a1', 'vgg-w2-a1'].map((pod) => ({ pod, reachesStorage: true }));
    const pollFor = (seconds: number, reachesStorage: boolean) => {
      for (let second = 0; second < seconds; second += 5) {
        cluster.nowMs += 5000;
        cluster.testify({ pod: 'vgg-w0-a1', outage, reachesStorage }, ...witnesses);
        cluster.reconcile();
      }
    };
    pollFor(400, true);
    pollFor(300, false);
    assert.equal(cluster.status.failures, undefined);
    pollFor(10, false);
    assert.partialDeepStrictEqual(cluster.status.failures, [{ class: 'nodeUnfit', node: 'n0' }]);
  });

  it("is kept if it has the job's only worker, and the status counts the unsaved steps", () => {
    const cluster = training(2, { replicas: 1 });
    cluster.breakNode('n0', 'noStorage');
    assertUndisturbed(cluster, 2000);
    assert.match(overdueMessage(cluster), /^S3 does not answer; check the storage .*Unsaved steps: 1$/);
  });

  it('is kept for limits.startupSeconds if it has the only survivor with a snapshot', () => {
    const cluster = training(3, { replicas: 2 });
    cluster.kill('n1');
    cluster.advance(5);
    cluster.startSeconds = Infinity;
    cluster.breakNode('n0', 'noStorage');
    cluster.advance(900);
    assert.ok(cluster.podNames.includes('vgg-w0-a1'));
    assert.match(cluster.status.waiting!.message, /node n0 cannot reach S3, but .* can \(n1\).*ETIMEDOUT/);
    cluster.advance(100);
    assert.deepEqual(cluster.status.avoidedNodes?.names, ['n0']);
  });
});

describe('an outage of S3', () => {
  it('costs a job with one worker no node on a full cluster', () => {
    const cluster = trainingOnFullCluster({ replicas: 1 });
    cluster.outages.add('Storage');
    assertUndisturbed(cluster, 2000);
  });

  it('does not move a replacement, whose node another workload would take', () => {
    const cluster = training(3, { replicas: 2 });
    cluster.addForeignPod();
    cluster.outages.add('Storage');
    cluster.kill('n0');
    cluster.advance(20);
    cluster.addForeignPod();
    cluster.advance(1200);
    assert.doesNotMatch(JSON.stringify(cluster.status), /drain/);
    cluster.outages.clear();
    cluster.advance(30);
    assert.deepEqual([cluster.podNames, cluster.status.phase], [['vgg-w0-a2', 'vgg-w1-a1'], 'Running']);
  });

  it('is not declared over by the last report of an earlier attempt', () => {
    const cluster = runningCluster();
    const checkpoint = { step: 10, time: new Date(cluster.nowMs).toISOString() };
    cluster.report = { job: { uid: 'job-1', attempt: 1 }, step: 35, totalSteps: 1000, engine: 'xla', checkpoint };
    cluster.reconcile();
    cluster.terminate('vgg-w0-a1', 137);
    completeRestart(cluster);
    cluster.run('vgg-w0-a2', false);
    cluster.testify({ pod: 'vgg-w0-a2', outage: { service: 'Storage', message: 'ETIMEDOUT' } });
    cluster.reconcile();
    assert.equal(cluster.condition('CheckpointOverdue'), 'True NotWritten');
    cluster.evict('vgg-w0-a2', 'EvictionByEvictionAPI');
    completeRestart(cluster);
    assert.equal(cluster.condition('CheckpointOverdue'), 'True NotWritten');
  });
});
