import assert from 'node:assert/strict';
import { completeRestart, runningCluster, SimulatedCluster, specOf } from '../testing/simulated-cluster.ts';

/** Fails worker 0 on `nodes[0]` and starts the next attempt. */
function failOn(cluster: SimulatedCluster, exitCode: number, nodes = ['bad', 'good'], reason = 'Error'): void {
  for (const [index, name] of cluster.podNames.entries()) cluster.pod(name).spec.nodeName = nodes[index]!;
  cluster.terminate(cluster.podNames[0]!, exitCode, { reason });
  completeRestart(cluster);
}

const affinityOf = (cluster: SimulatedCluster) => cluster.pod(cluster.podNames[0]!).spec.affinity?.nodeAffinity;
const matchFields = [{ key: 'metadata.name', operator: 'NotIn', values: ['bad'] }];
const required = (nodeSelectorTerms: object[]) => ({
  requiredDuringSchedulingIgnoredDuringExecution: { nodeSelectorTerms },
});

describe('a failing node', () => {
  it('is recorded, and avoided for an hour after a device fault', () => {
    for (const [exitCode, reason] of [
      [18, 'Error'],
      [15, 'Error'],
      [137, 'UnexpectedAdmissionError'],
    ] as const) {
      const cluster = runningCluster();
      failOn(cluster, exitCode, undefined, reason);
      assert.equal(cluster.status.failures?.[0]?.node, 'bad');
      assert.deepEqual(affinityOf(cluster), required([{ matchFields }]));
      cluster.nowMs += 3_600_000;
      for (const name of cluster.podNames) cluster.run(name);
      cluster.reconcile();
      failOn(cluster, 137, ['good', 'good']);
      assert.deepEqual([cluster.status.avoidedNodes, affinityOf(cluster)], [undefined, undefined]);
    }
  });

  it("is avoided after a second crash, within each of the template's terms", () => {
    const terms = ['a', 'b'].map((key) => ({ matchExpressions: [{ key, operator: 'Exists' }] }));
    const template = { spec: { affinity: { nodeAffinity: required(terms) } } };
    const cluster = runningCluster({ workers: { replicas: 2, template } });
    failOn(cluster, 137, undefined, 'OOMKilled');
    failOn(cluster, 139);
    assert.deepEqual(affinityOf(cluster), required(terms));
    failOn(cluster, 139);
    assert.deepEqual(affinityOf(cluster), required(terms.map((term) => ({ ...term, matchFields }))));
  });

  it('is not the node on which the storage or a data source has failed, however often', () => {
    for (const exitCode of [17, 20]) {
      const cluster = runningCluster();
      for (let failure = 0; failure < 3; failure++) {
        failOn(cluster, exitCode);
        assert.equal(cluster.status.avoidedNodes, undefined);
      }
    }
  });

  it('is not the node that happens to report a failure of the whole group first', () => {
    for (const exitCode of [11, 22, 23]) {
      const cluster = runningCluster();
      failOn(cluster, exitCode);
      failOn(cluster, exitCode);
      assert.deepEqual([cluster.status.failures?.length, cluster.status.avoidedNodes], [2, undefined]);
    }
  });

  it('is allowed again without delay if the job fits nowhere else', () => {
    const cluster = runningCluster();
    failOn(cluster, 137);
    failOn(cluster, 18);
    for (const name of ['vgg-w0-a3', 'vgg-w0-a4']) {
      cluster.schedule(name, { reason: 'Unschedulable', message: '0/1 nodes are available' });
      cluster.reconcile();
    }
    assert.equal(cluster.condition('Restarting'), 'True AvoidedNodesNeeded');
    assert.deepEqual(cluster.podNames, ['vgg-w0-a4', 'vgg-w1-a1']);
    assert.deepEqual(cluster.status.restarts, { counted: 2, uncounted: 1 });
    assert.deepEqual(affinityOf(cluster), {
      preferredDuringSchedulingIgnoredDuringExecution: [{ weight: 100, preference: { matchFields } }],
    });
  });

  it('stays excluded after a second device fault while the other nodes are busy, until the faults expire', () => {
    const message =
      "0/4 nodes are available: 1 node(s) didn't match Pod's node affinity, 3 Insufficient nvidia.com/gpu";
    const cluster = runningCluster({ workers: { replicas: 1 } });
    for (let fault = 0; fault < 2; fault++) {
      failOn(cluster, 18);
      cluster.schedule(cluster.podNames[0]!, { reason: 'Unschedulable', message });
      cluster.reconcile();
    }
    assert.deepEqual(affinityOf(cluster), required([{ matchFields }]));
    assert.match(cluster.status.conditions!.find(({ type }) => type === 'Running')!.message, /avoiding bad after/);
    cluster.nowMs += cluster.plan()!.requeueAfterMs!;
    cluster.reconcile();
    assert.equal(affinityOf(cluster)?.requiredDuringSchedulingIgnoredDuringExecution, undefined);
    assert.equal(cluster.status.restarts?.counted, 2);
  });

  it('is not avoided if the template pins the job to it', () => {
    const cluster = runningCluster({ workers: { replicas: 2, template: { spec: { nodeName: 'bad' } } } });
    failOn(cluster, 18, ['bad', 'bad']);
    assert.equal(affinityOf(cluster), undefined);
  });

  it("is not blamed for a new job's missing engine if it is the only node, or if the failure recurs", () => {
    for (const attempts of [['a a'], ['a b', 'b c']]) {
      const cluster = new SimulatedCluster();
      cluster.reconcile();
      for (const nodes of attempts) failOn(cluster, 15, nodes.split(' '));
      assert.deepEqual([cluster.condition('Failed'), cluster.status.attempt], ['True EngineMissing', attempts.length]);
    }
  });
});

describe('a container that crashes at startup', () => {
  function start(replicas: number): SimulatedCluster {
    const cluster = new SimulatedCluster(specOf({ workers: { replicas } }));
    cluster.reconcile();
    return cluster;
  }
  function place(cluster: SimulatedCluster, ...nodes: string[]): string[] {
    for (const [index, name] of cluster.podNames.entries()) cluster.pod(name).spec.nodeName = nodes[index]!;
    return cluster.podNames;
  }
  const crash = (cluster: SimulatedCluster, name: string) => cluster.terminate(name, 128, { reason: 'StartError' });

  it('gets no node avoided if it does so on every node tried', () => {
    for (const nodes of [['a'], ['a', 'b']]) {
      const cluster = start(nodes.length);
      while (cluster.status.phase !== 'Failed') {
        // The first crash is seen before the others.
        for (const name of place(cluster, ...nodes)) {
          crash(cluster, name);
          cluster.reconcile();
        }
        completeRestart(cluster);
        assert.equal(cluster.status.avoidedNodes, undefined);
      }
      assert.equal(cluster.condition('Failed'), 'True MaxRestartsReached');
    }
  });

  it('gets its node avoided if a worker starts on another, until it crashes alike where none does better', () => {
    const cluster = start(2);
    for (let attempt = 1; attempt <= 2; attempt++) {
      const [first = '', second = ''] = place(cluster, 'bad', 'good');
      crash(cluster, first);
      cluster.reconcile();
      cluster.run(second, false);
      completeRestart(cluster);
    }
    assert.deepEqual(cluster.status.avoidedNodes?.names, ['bad']);
    for (const name of place(cluster, 'good', 'other')) crash(cluster, name);
    completeRestart(cluster);
    assert.equal(cluster.status.avoidedNodes, undefined);
  });
});
