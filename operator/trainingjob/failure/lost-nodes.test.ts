import assert from 'node:assert/strict';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import type { Node } from '../../kube/core.ts';
import { Store } from '../../kube/store.ts';
import { conditionOf } from '../conditions.ts';
import { completeRestart, runningCluster } from '../testing/simulated-cluster.ts';

const withReady = (status: string, message = '') => ({ status: { conditions: [{ type: 'Ready', status, message }] } });
const losses: [reason: string, state: Partial<Node> | undefined][] = [
  ['NodeDeleted', undefined],
  ['NodeShutdown', withReady('False', 'node is shutting down')],
  ['NodeShutdown', { spec: { taints: [{ key: 'node.cloudprovider.kubernetes.io/shutdown', effect: 'NoSchedule' }] } }],
  ['NodeUnreachable', withReady('Unknown')],
];

/** A job whose worker 1 runs on the node `spot`. */
function onSpotNode(maxRestarts: number, restartStrategy = 'ReplaceFailed') {
  const cluster = runningCluster({ failurePolicy: { maxRestarts, restartStrategy } });
  const store = new Store<Node>();
  cluster.nodes = { availability: 'served', store };
  for (const [index, name] of ['steady', 'spot'].entries()) {
    store.put({ metadata: { name, resourceVersion: '1' } });
    cluster.pod(`vgg-w${index}-a1`).spec.nodeName = name;
  }
  const lose = (state: Partial<Node> | undefined) => {
    const metadata = { name: 'spot', resourceVersion: JSON.stringify(state) ?? '2' };
    if (state === undefined) store.remove({ metadata });
    else store.put({ ...state, metadata });
    cluster.reconcile();
  };
  const fallSilent = (seconds: number) => {
    const lostPeer = { rank: 1, message: 'rank 1 is gone' };
    if (seconds > 0 && cluster.status.attempt === 1) cluster.testify({ pod: 'vgg-w0-a1', lostPeer });
    for (let second = 0; second < seconds; second += 5, cluster.nowMs += 5000) cluster.reconcile();
  };
  return { cluster, lose, fallSilent };
}

describe('a lost node', () => {
  for (const [reason, state] of losses) {
    it(`is named as ${reason} and not counted, whether the workers or Kubernetes notice it first`, () => {
      for (const maxRestarts of [0, 1]) {
        for (const silentSeconds of [0, 55]) {
          const { cluster, lose, fallSilent } = onSpotNode(maxRestarts);
          fallSilent(silentSeconds);
          lose(state);
          fallSilent(15);
          completeRestart(cluster);
          assert.partialDeepStrictEqual(cluster.status, {
            attempt: 2,
            restarts: { counted: 0, uncounted: 1 },
            failures: [{ class: 'evicted', node: 'spot', reason }],
          });
          assert.match(conditionOf(cluster.status, 'Restarting')!.message, /node spot (was|is)/);
          assert.deepEqual(cluster.podNames, ['vgg-w0-a1', 'vgg-w1-a2']);
        }
      }
    });

    it(`is named as ${reason} and not counted if the other workers exit instead of waiting`, () => {
      for (const maxRestarts of [0, 1]) {
        const { cluster, lose } = onSpotNode(maxRestarts, 'Recreate');
        cluster.terminate('vgg-w0-a1', exitCodes.peerLost);
        for (let second = 0; second < 50; second += 5, cluster.nowMs += 5000) cluster.reconcile();
        assert.equal(cluster.status.restarts?.counted, maxRestarts);
        lose(state);
        assert.partialDeepStrictEqual(cluster.status, {
          restarts: { counted: 0, uncounted: 1 },
          failures: [{ class: 'evicted', reason }],
        });
        assert.match(conditionOf(cluster.status, 'Restarting')!.message, /node spot (was|is)/);
      }
    });
  }

  const vanished = { name: 'worker', state: { terminated: { exitCode: 255, reason: 'Unknown' } } };
  const reportsAfterReboot = {
    'has lost the container': { containerStatuses: [vanished] },
    'lacks its labels': { reason: 'NodeAffinity', containerStatuses: [] },
    'lacks its devices': { reason: 'UnexpectedAdmissionError', containerStatuses: [] },
  };
  for (const [situation, report] of Object.entries(reportsAfterReboot)) {
    it(`is not counted or avoided if it returns and ${situation}`, () => {
      const { cluster, lose } = onSpotNode(0);
      lose(withReady('Unknown'));
      lose(withReady('True'));
      cluster.change('vgg-w1-a1', { phase: 'Failed', ...report });
      completeRestart(cluster);
      const failures = [{ class: 'evicted', reason: 'NodeRestarted', message: 'node spot was restarted or recreated' }];
      assert.partialDeepStrictEqual(cluster.status, { attempt: 2, restarts: { counted: 0 }, failures });
      assert.equal(cluster.status.avoidedNodes, undefined);
    });
  }

  it('is not counted if it is back before Kubernetes has missed it', () => {
    const { cluster, lose, fallSilent } = onSpotNode(1);
    fallSilent(20);
    assert.equal(cluster.status.restarts?.counted, 1);
    const lastTransitionTime = new Date(cluster.nowMs).toISOString();
    lose({ status: { conditions: [{ type: 'Ready', status: 'True', lastTransitionTime }] } });
    assert.partialDeepStrictEqual(cluster.status, {
      restarts: { counted: 0 },
      failures: [{ reason: 'NodeRestarted' }],
    });
  });

  it('is named once if it is not ready, although its kubelet keeps counting', () => {
    const { cluster, lose } = onSpotNode(0);
    for (const age of ['3m10s', '3m20s'])
      lose(withReady('False', `[runtime is down, PLEG is not healthy: pleg was last seen active ${age} ago]`));
    assert.equal(cluster.events.filter((reason) => reason === 'NodeLost').length, 1);
  });

  it('does not excuse a worker that hangs on a healthy node', () => {
    const { cluster, fallSilent } = onSpotNode(0);
    fallSilent(80);
    assert.equal(cluster.condition('Failed'), 'True MaxRestartsReached');
  });

  it('keeps its workers while only its kubelet is unreachable', () => {
    const { cluster, lose } = onSpotNode(0);
    lose(withReady('Unknown'));
    assert.partialDeepStrictEqual(cluster.status, { phase: 'Running', attempt: 1, workers: { summary: '1/2' } });
    assert.equal(cluster.condition('Running'), 'True NodeUnreachable');
  });
});
