import assert from 'node:assert/strict';
import type { PersistentVolume } from '../../kube/core.ts';
import { Store } from '../../kube/store.ts';
import { conditionOf } from '../conditions.ts';
import { claimKeyOf } from '../placement/volumes.ts';
import { SimulatedNodes } from '../testing/simulated-nodes.ts';

const fixed = { replicas: 3 };
const elastic = { replicas: 3, minReplicas: 1 };

/** The seconds after a job's creation at which its workers are in each phase. */
const phases = { scheduled: 1, pulling: 5, loading: 20, training: 50 };

/** Worker i is on node ni. */
function after(seconds: number, nodes: number, workers: object, spec?: object): SimulatedNodes {
  const cluster = new SimulatedNodes(nodes, workers, spec);
  cluster.advance(seconds);
  return cluster;
}

function assertRecovers(cluster: SimulatedNodes, limitSeconds: number): void {
  const seconds = cluster.downtimeSeconds();
  assert.ok(seconds <= limitSeconds, `${seconds} s without progress: ${JSON.stringify(cluster.status)}`);
}

const messageOf = (cluster: SimulatedNodes) => conditionOf(cluster.status, 'Running')!.message;
const sizesOf = ({ status }: SimulatedNodes) => (status.elastic?.resizes ?? []).map(({ to }) => to);

describe('a node that is turned off', () => {
  for (const [phase, seconds] of Object.entries(phases)) {
    it(`costs at most 60 s with a spare, and an elastic job 75 s without, if its worker is ${phase}`, () => {
      for (const [node, nodes, workers, limitSeconds] of [
        ['n0', 4, fixed, 60],
        ['n1', 4, elastic, 60],
        ['n2', 3, elastic, 75],
      ] as const) {
        const cluster = after(seconds, nodes, workers);
        cluster.breakNode(node, 'off');
        assertRecovers(cluster, limitSeconds);
        assert.deepEqual([cluster.status.restarts?.counted, sizesOf(cluster)], [0, nodes === 4 ? [] : [2]]);
        assert.equal(cluster.events.filter((reason) => reason === 'NodeLost').length, 1);
        assert.equal(conditionOf(cluster.status, 'NodeLost')?.message, `node ${node} is turned off or unreachable`);
      }
    });
  }

  it('costs a single worker at most 60 s, although no peer misses it', () => {
    const cluster = after(phases.training, 2, { replicas: 1 });
    cluster.breakNode('n0', 'off');
    assertRecovers(cluster, 60);
  });

  it('costs at most 150 s together with a second one 45 s later, also in a queue', () => {
    for (const isQueued of [false, true]) {
      const cluster = new SimulatedNodes(3, elastic, isQueued ? { scheduling: { queueName: 'gpus' } } : {});
      cluster.advance(phases.training);
      cluster.breakNode('n1', 'off');
      cluster.advance(45);
      cluster.breakNode('n2', 'off');
      assertRecovers(cluster, 150 - 45);
      assert.equal(cluster.events.filter((reason) => reason === 'NodeLost').length, 2);
    }
  });

  it('is not awaited for the grace period of an elastic job, even without access to Nodes', () => {
    const cluster = after(phases.training, 3, elastic);
    cluster.nodes = undefined;
    cluster.breakNode('n1', 'off');
    cluster.advance(45);
    cluster.breakNode('n2', 'off');
    assertRecovers(cluster, 150 - 45);
  });

  it('makes a job that is slow to start wait longer before it shrinks', () => {
    const cluster = new SimulatedNodes(3, elastic);
    cluster.startSeconds = 600;
    cluster.advance(630);
    assert.equal(cluster.status.attempt, 1, 'a worker that loads for minutes is not taken for lost');
    cluster.breakNode('n1', 'off');
    cluster.advance(190);
    assert.deepEqual(sizesOf(cluster), []);
    cluster.advance(20);
    assert.deepEqual(sizesOf(cluster), [2]);
  });

  it('makes a job wait longer too if it has spent minutes on its first start', () => {
    const cluster = new SimulatedNodes(3, elastic);
    cluster.startSeconds = 600;
    cluster.advance(400);
    cluster.breakNode('n1', 'off');
    cluster.advance(110);
    assert.deepEqual(sizesOf(cluster), []);
    cluster.advance(15);
    assert.deepEqual(sizesOf(cluster), [2]);
  });

  it('does not count if its worker received SIGTERM 30 s earlier', () => {
    for (const maxRestarts of [0, 1]) {
      const cluster = after(phases.training, 4, fixed, { failurePolicy: { maxRestarts } });
      cluster.signal('n1');
      cluster.advance(5);
      cluster.pullSeconds = 30;
      cluster.advance(25);
      cluster.breakNode('n1', 'off');
      assertRecovers(cluster, 60);
      assert.equal(cluster.status.restarts?.counted, 0);
    }
  });

  it('is named while the job waits, without the advice to tolerate its taint', () => {
    const cluster = after(phases.training, 3, fixed);
    cluster.breakNode('n1', 'off');
    cluster.advance(50);
    assert.match(messageOf(cluster), /the worker on node n1 has stopped responding; the job needs another node/);
    cluster.advance(30);
    assert.equal(cluster.condition('Running'), 'False Waiting', 'the dead pod blocks nothing');
    cluster.advance(600);
    assert.match(messageOf(cluster), /taint.*; node n1 is turned off or unreachable; the job needs another node$/);
    cluster.healNode('n1');
    assertRecovers(cluster, 5);
    cluster.advance(5);
    assert.equal(cluster.condition('NodeLost'), 'False Resolved');
  });

  it('does not make the job shrink if it has the checkpoint volume', () => {
    const cluster = after(phases.training, 3, elastic, { checkpoint: { volumeClaimName: 'local' } });
    const store = new Store<PersistentVolume>(claimKeyOf);
    const nodeSelectorTerms = [{ matchFields: [{ key: 'metadata.name', operator: 'In', values: ['n0'] }] }];
    const spec = { claimRef: { namespace: 'n', name: 'local' }, nodeAffinity: { required: { nodeSelectorTerms } } };
    store.put({ metadata: { name: 'disk' }, spec });
    cluster.volumes = { availability: 'served', store };
    cluster.breakNode('n0', 'off');
    cluster.advance(300);
    assert.deepEqual(sizesOf(cluster), []);
    assert.match(messageOf(cluster), /node n0 is turned off.* cannot reach the volume of PersistentVolumeClaim local/);
  });
});

describe('a node whose pod network is broken', () => {
  for (const [phase, seconds] of [
    ['pulling', phases.pulling],
    ['training', phases.training],
  ] as const) {
    it(`is left after two failures, for a spare or a smaller size, if its worker is ${phase}`, () => {
      for (const [node, nodes, workers] of [
        ['n0', 4, fixed],
        ['n0', 3, elastic],
        ['n2', 3, elastic],
        ['n1', 2, { replicas: 2, minReplicas: 1 }],
      ] as const) {
        const cluster = after(seconds, nodes, workers);
        cluster.breakNode(node, 'podsCut');
        assertRecovers(cluster, 140);
        const { failures = [], avoidedNodes } = cluster.status;
        assert.deepEqual([failures.map((each) => each.node), avoidedNodes?.names], [[node, node], [node]]);
        assert.match(failures[0]!.message, /(cannot reach|has not reached) vgg-w\d.*check the pod network/);
      }
    });
  }

  it('gets the time to heal that the job allows for a heartbeat', () => {
    const cluster = after(phases.pulling, 3, fixed, { communication: { heartbeatTimeoutSeconds: 120 } });
    cluster.breakNode('n1', 'podsCut');
    cluster.advance(120);
    cluster.healNode('n1');
    assertRecovers(cluster, 0);
    assert.equal(cluster.status.attempt, 1);
  });
});

describe('a node whose kubelet is cut off from the API server', () => {
  it('does not interrupt a long start, also if that happens to all nodes at once', () => {
    for (const nodes of [['n0'], ['n1'], ['n0', 'n1', 'n2']]) {
      const cluster = new SimulatedNodes(3, elastic);
      cluster.startSeconds = 200;
      cluster.advance(phases.loading);
      for (const node of nodes) cluster.breakNode(node, 'apiCut');
      cluster.advance(150);
      if (nodes.length > 1) for (const node of nodes) cluster.healNode(node);
      cluster.advance(60);
      assert.partialDeepStrictEqual(cluster.status, { phase: 'Running', attempt: 1 });
      assert.equal(cluster.requested.reportSource?.isStarting, undefined, 'the status shows the progress');
    }
  });

  it('does not interrupt training or keep the job from succeeding, even after its pod is evicted', () => {
    for (const steps of [100, 500]) {
      const training = { program: { builtin: 'mnist' }, globalBatchSize: 12, steps };
      const cluster = after(phases.training, 3, fixed, { training });
      cluster.breakNode('n1', 'apiCut');
      cluster.advance(steps - cluster.step - 1);
      assert.equal(cluster.condition('Running'), 'True NodeUnreachable');
      cluster.advance(3);
      assert.partialDeepStrictEqual(cluster.status, { phase: 'Succeeded', attempt: 1 });
    }
  });
});
