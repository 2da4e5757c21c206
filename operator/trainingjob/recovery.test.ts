import assert from 'node:assert/strict';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import { configVariable, parseWorkerConfig, workerConfig } from '@hayate/crds/worker-config.ts';
import { completeRestart, runningCluster, type SimulatedCluster } from './testing/simulated-cluster.ts';

/** Worker i has the address 10.0.0.i, and runs on `nodes[i]` or else on its own node. */
function running(replicas = 3, nodes: string[] = []): SimulatedCluster {
  const training = { program: { builtin: 'mnist' }, globalBatchSize: replicas, steps: 9 };
  const cluster = runningCluster({ workers: { replicas }, training });
  for (let index = 0; index < replicas; index++) {
    cluster.change(`vgg-w${index}-a1`, { podIP: `10.0.0.${index}` });
    cluster.pod(`vgg-w${index}-a1`).spec.nodeName = nodes[index] ?? `node-${index}`;
  }
  cluster.nowMs += 3_600_000;
  cluster.writes.length = 0;
  return cluster;
}

function replacementOf(cluster: SimulatedCluster, pod: string) {
  const text = cluster.pod(pod).spec.containers[0]?.env?.find(({ name }) => name === configVariable)?.value;
  return workerConfig.parse(JSON.parse(text ?? '')).replacement;
}

function kill(cluster: SimulatedCluster, ...pods: string[]): void {
  for (const pod of pods) cluster.terminate(pod, 137);
  completeRestart(cluster);
}

function wait(cluster: SimulatedCluster, seconds: number): void {
  cluster.reconcile();
  cluster.nowMs += 1000 * seconds;
  cluster.reconcile();
}

const notReady = { conditions: [{ type: 'Ready', status: 'False' }] };

describe('pod replacement', () => {
  it('waits three long passes for the survivors, and tells the new pod to do so', () => {
    const cluster = running();
    const time = new Date(cluster.nowMs).toISOString();
    cluster.status.progress = { step: 1, totalSteps: 9, passSeconds: '2000', time };
    kill(cluster, 'vgg-w1-a1');
    for (const name of cluster.podNames) cluster.run(name, false);
    wait(cluster, 5900);
    assert.equal(cluster.status.failures?.length, 1);
    const text = cluster.pod('vgg-w1-a2').spec.containers[0]?.env?.find(({ name }) => name === configVariable)?.value;
    assert.partialDeepStrictEqual(parseWorkerConfig(text), { config: { startupSeconds: 6000 } });
    wait(cluster, 200);
    assert.equal(cluster.status.failures?.[0]?.reason, 'StartupTimeout');
  });

  it('takes the same writes for 3 and 40 workers, while the survivors become unready and ready', () => {
    const [small, large] = [3, 40].map((replicas) => {
      const cluster = running(replicas);
      kill(cluster, 'vgg-w1-a1');
      for (const ready of [false, true]) {
        for (const name of cluster.podNames) {
          cluster.run(name, ready);
          cluster.reconcile();
        }
      }
      assert.deepEqual([cluster.status.phase, cluster.status.workers?.ready], ['Running', replicas]);
      return cluster.writes;
    });
    assert.deepEqual(large, small);
    assert.deepEqual(
      small?.filter((write) => write !== 'status'),
      ['deletePod vgg-w1-a1', 'createPod vgg-w1-a2'],
    );
  });

  it('gives all survivors to the first replacement, and the address of a surviving rank 0 to each', () => {
    const cluster = running(4);
    kill(cluster, 'vgg-w1-a1', 'vgg-w2-a1');
    const [rank0, rank3] = ['10.0.0.0:29600', '10.0.0.3:29600'];
    assert.deepEqual(replacementOf(cluster, 'vgg-w1-a2'), { groupAttempt: 1, survivors: [rank0, rank3], rank0 });
    assert.deepEqual(replacementOf(cluster, 'vgg-w2-a2'), { groupAttempt: 1, survivors: [rank0], rank0 });
  });

  it('replaces again after a second failure, and recreates the group after a third', () => {
    const cluster = running(4);
    kill(cluster, 'vgg-w1-a1', 'vgg-w2-a1');
    cluster.run('vgg-w1-a2', false);
    kill(cluster, 'vgg-w0-a1');
    assert.deepEqual(cluster.podNames, ['vgg-w0-a3', 'vgg-w1-a2', 'vgg-w2-a3', 'vgg-w3-a1']);
    assert.equal(replacementOf(cluster, 'vgg-w2-a3')?.rank0, undefined);
    kill(cluster, 'vgg-w0-a3');
    assert.deepEqual(cluster.podNames, ['vgg-w0-a4', 'vgg-w1-a4', 'vgg-w2-a4', 'vgg-w3-a4']);
    assert.deepEqual([cluster.status.recovery, replacementOf(cluster, 'vgg-w0-a4')], [undefined, undefined]);
  });

  it('does not wait for a pod that stays Terminating on a lost node, and names the node', () => {
    for (const index of [0, 1]) {
      const cluster = running(2);
      const deletion = {
        deletionTimestamp: new Date(cluster.nowMs + 30_000).toISOString(),
        deletionGracePeriodSeconds: 30,
      };
      cluster.change(`vgg-w${index}-a1`, {}, deletion);
      cluster.reconcile();
      assert.equal(cluster.status.attempt, 1 + index, 'rank 0 on a live node writes its final checkpoint first');
      cluster.change(`vgg-w${index}-a1`, notReady);
      cluster.reconcile();
      cluster.run(`vgg-w${index}-a2`);
      cluster.reconcile();
      assert.deepEqual([cluster.status.phase, cluster.status.failures?.[0]?.node], ['Running', `node-${index}`]);
      wait(cluster, 150);
      assert.deepEqual(cluster.podNames, [`vgg-w0-a${2 - index}`, `vgg-w1-a${1 + index}`]);
    }
  });

  it('replaces the running pods on the node of a rank that its peers have lost', () => {
    const cluster = running(3, ['a', 'b', 'b']);
    const lostPeer = { rank: 1, message: 'rank 1 was silent' };
    cluster.testify({ pod: 'vgg-w0-a1', lostPeer });
    wait(cluster, 9);
    assert.equal(cluster.status.attempt, 1, 'the exit code may still arrive');
    wait(cluster, 1);
    assert.partialDeepStrictEqual(cluster.status.failures, [{ class: 'unresponsive', node: 'b', ...lostPeer }]);
    completeRestart(cluster);
    assert.deepEqual(cluster.podNames, ['vgg-w0-a1', 'vgg-w1-a2', 'vgg-w2-a2']);
  });

  it('replaces the pods of a node whose link is down, on other nodes', () => {
    const cluster = running(3, ['a', 'b', 'b']);
    const reported = { class: 'networkFailed', reason: 'LinkDown', rank: 1, message: 'the node of rank 1 is cut off' };
    cluster.terminate('vgg-w1-a1', exitCodes.networkFailed, { message: JSON.stringify(reported) });
    completeRestart(cluster);
    assert.partialDeepStrictEqual(cluster.status.failures, [{ ...reported, node: 'b' }]);
    assert.deepEqual(cluster.podNames, ['vgg-w0-a1', 'vgg-w1-a2', 'vgg-w2-a2']);
    assert.deepEqual(cluster.status.avoidedNodes?.names, ['b']);
  });

  it('does not wait for a survivor whose node turns out to be lost too', () => {
    const cluster = running(3);
    kill(cluster, 'vgg-w1-a1');
    cluster.run('vgg-w1-a2', false);
    cluster.change('vgg-w2-a1', notReady);
    completeRestart(cluster);
    assert.deepEqual(cluster.podNames, ['vgg-w0-a1', 'vgg-w1-a2', 'vgg-w2-a3']);
    assert.partialDeepStrictEqual(cluster.status.failures?.[0], { reason: 'NodeUnreachable', node: 'node-2' });
  });

  it('recreates the group if the spec has changed since the survivors started', () => {
    const cluster = running(2);
    cluster.edit({ communication: { algorithm: 'TwoShot' } });
    kill(cluster, 'vgg-w1-a1');
    assert.deepEqual(cluster.podNames, ['vgg-w0-a2', 'vgg-w1-a2']);
  });

  describe('during the backoff', () => {
    function backingOff(replicas: number): SimulatedCluster {
      const cluster = running(replicas);
      cluster.edit({ failurePolicy: { rules: [{ action: 'FailJob', onExitCodes: [10, 42, 143] }] } });
      cluster.terminate('vgg-w1-a1', exitCodes.dataFailed);
      cluster.reconcile();
      assert.ok(cluster.status.recovery && cluster.status.restarts?.nextTime);
      return cluster;
    }

    it('applies a FailJob rule to a survivor, even to the last one', () => {
      for (const cluster of [3, 2].map(backingOff)) {
        cluster.terminate('vgg-w0-a1', 42);
        completeRestart(cluster);
        assert.equal(cluster.condition('Failed'), 'True FailurePolicy');
        assert.partialDeepStrictEqual(cluster.status.failures?.[0], { pod: 'vgg-w0-a1', exitCode: 42 });
      }
    });

    it('replaces a survivor that matches no rule or has only lost its peer, in the same restart', () => {
      for (const exitCode of [137, exitCodes.peerLost]) {
        const cluster = backingOff(3);
        cluster.terminate('vgg-w0-a1', exitCode);
        completeRestart(cluster);
        assert.deepEqual(cluster.podNames, ['vgg-w0-a2', 'vgg-w1-a2', 'vgg-w2-a1']);
        assert.equal(cluster.status.restarts?.counted, 1);
      }
    });

    it('applies no rule to a survivor that the operator has deleted', () => {
      const cluster = backingOff(2);
      cluster.edit({ communication: { algorithm: 'TwoShot' } });
      cluster.reconcile();
      cluster.terminate('vgg-w0-a1', exitCodes.terminated);
      completeRestart(cluster);
      assert.deepEqual(cluster.podNames, ['vgg-w0-a2', 'vgg-w1-a2']);
    });
  });

  it('succeeds if rank 0 finishes meanwhile, and recreates the group if only another survivor does', () => {
    const phases = [0, 2].map((survivor) => {
      const cluster = running(3);
      kill(cluster, 'vgg-w1-a1');
      cluster.terminate(`vgg-w${survivor}-a1`, 0);
      wait(cluster, 10);
      return cluster.condition('Restarting');
    });
    assert.deepEqual(phases, ['False Succeeded', 'True RecoveryFailed']);
  });

  it('succeeds a minute after rank 0 if another worker does not exit', () => {
    const cluster = running(2);
    cluster.terminate('vgg-w0-a1', 0);
    wait(cluster, 59);
    assert.equal(cluster.status.phase, 'Running');
    wait(cluster, 1);
    assert.partialDeepStrictEqual(cluster.status, { phase: 'Succeeded', attempt: 1 });
  });

  const obstacles: Record<string, (cluster: SimulatedCluster) => void> = {
    'a survivor gives up': (cluster) => cluster.terminate('vgg-w0-a1', 10),
    'the replacement does not match the survivors': (cluster) => cluster.terminate('vgg-w1-a2', 2),
    'the replacement is never scheduled': (cluster) => wait(cluster, 890),
  };
  for (const [obstacle, inject] of Object.entries(obstacles)) {
    it(`falls back to recreating the group, uncounted, if ${obstacle}`, () => {
      const cluster = running(2);
      kill(cluster, 'vgg-w1-a1');
      inject(cluster);
      wait(cluster, 10);
      completeRestart(cluster);
      assert.deepEqual(cluster.podNames, ['vgg-w0-a3', 'vgg-w1-a3']);
      assert.partialDeepStrictEqual(cluster.status.restarts, { counted: 1, uncounted: 1 });
    });
  }
});
