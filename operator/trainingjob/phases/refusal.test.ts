import assert from 'node:assert/strict';
import { conditionOf } from '../conditions.ts';
import { jobMetrics } from '../metrics.ts';
import {
  completeRestart,
  discardingTemplate,
  runningCluster,
  SimulatedCluster,
  specOf,
} from '../testing/simulated-cluster.ts';
import { SimulatedNodes } from '../testing/simulated-nodes.ts';

const corrected = { memory: {}, cleanup: {} };
const mistakes = {
  'fails the schema': { cleanup: { pods: 'Some' } },
  'lacks shared storage': { memory: { sharding: 'Full' } },
};

/** The columns PHASE, READY and WAITING of `kubectl get`. */
const columnsOf = ({ status }: SimulatedCluster) => [status.phase, status.workers?.summary, status.waiting?.for];

const trainingFor = (steps: number) => ({ training: { program: { builtin: 'mnist' }, globalBatchSize: 12, steps } });

for (const [problem, mistake] of Object.entries(mistakes)) {
  describe(`a running job whose new spec ${problem}`, () => {
    function refused(spec: object = {}): SimulatedCluster {
      const cluster = runningCluster(spec);
      cluster.edit(mistake);
      cluster.reconcile();
      assert.equal(cluster.condition('Accepted'), 'False Invalid');
      return cluster;
    }

    it('keeps its pods, and says that it waits for the user', () => {
      const cluster = refused();
      assert.deepEqual(columnsOf(cluster), ['Running', '2/2', 'User']);
      assert.match(conditionOf(cluster.status, 'Running')!.message, /^the spec is invalid: /);
      cluster.edit(corrected);
      cluster.reconcile();
      assert.deepEqual(columnsOf(cluster), ['Running', '2/2', undefined]);
      assert.deepEqual(cluster.podNames, ['vgg-w0-a1', 'vgg-w1-a1']);
    });

    const losses = {
      crashed: (cluster: SimulatedCluster) => cluster.terminate('vgg-w1-a1', 137),
      'been deleted': (cluster: SimulatedCluster) => cluster.remove('vgg-w1-a1'),
    };
    for (const [loss, lose] of Object.entries(losses)) {
      it(`is Pending after a worker has ${loss}, and replaces only that worker once it is corrected`, () => {
        const cluster = refused();
        lose(cluster);
        cluster.reconcile();
        assert.deepEqual(columnsOf(cluster), ['Pending', '1/2', 'User']);
        assert.equal(cluster.status.goodput?.state, 'Queued');
        cluster.edit(corrected);
        completeRestart(cluster);
        assert.deepEqual(cluster.podNames, ['vgg-w0-a1', 'vgg-w1-a2']);
        assert.equal(cluster.status.failures?.length, 1);
      });
    }

    it('has waited since the refusal, and not since it began to train', () => {
      const cluster = runningCluster();
      const createdMs = cluster.nowMs;
      cluster.nowMs += 3_600_000;
      cluster.edit(mistake);
      cluster.terminate('vgg-w1-a1', 137);
      cluster.reconcile();
      const { read } = jobMetrics.find(({ name }) => name === 'hayate_job_waiting_seconds')!;
      const snapshot = { status: cluster.status, createdMs, nowMs: cluster.nowMs + 60_000, gpus: 0, gpuSeconds: 0 };
      assert.deepEqual(read(snapshot), [[60]]);
    });

    it('exceeds its deadline only once it is corrected', () => {
      const cluster = refused({ activeDeadlineSeconds: 60 });
      cluster.nowMs += 61_000;
      cluster.reconcile();
      assert.equal(cluster.status.phase, 'Running');
      cluster.edit(corrected);
      cluster.reconcile();
      assert.equal(cluster.condition('Failed'), 'True DeadlineExceeded');
    });

    it('succeeds only once it is corrected, with the steps that its workers have reported', () => {
      const cluster = refused(trainingFor(70));
      cluster.report = { job: { uid: 'job-1', attempt: 1 }, step: 70, totalSteps: 70, engine: 'xla' };
      for (const name of cluster.podNames) cluster.terminate(name, 0);
      cluster.reconcile();
      assert.deepEqual(columnsOf(cluster), ['Pending', '0/2', 'User']);
      cluster.edit({ ...corrected, ...trainingFor(90) });
      cluster.reconcile();
      assert.equal(conditionOf(cluster.status, 'Succeeded')?.message, 'all 2 workers finished 70 steps');
    });

    it('is suspended with the usual grace period, and starts new pods once it is corrected', () => {
      const cluster = refused();
      cluster.edit({ suspend: true });
      cluster.reconcileOnce();
      const deletions = cluster.podNames.map((name) => ({
        kind: 'deletePod',
        name,
        uid: cluster.pod(name).metadata.uid,
      }));
      assert.deepEqual(cluster.plan()?.actions, deletions);
      cluster.edit({ suspend: false });
      completeRestart(cluster);
      assert.deepEqual([...columnsOf(cluster), cluster.podNames], ['Pending', '0/2', 'User', []]);
      cluster.edit(corrected);
      cluster.reconcile();
      assert.deepEqual(cluster.podNames, ['vgg-w0-a2', 'vgg-w1-a2']);
      assert.deepEqual([cluster.status.restarts, cluster.status.failures], [{ counted: 0 }, undefined]);
    });

    it('force-deletes a pod on a lost node, even if the job is resumed at once', () => {
      const cluster = new SimulatedNodes(3, { replicas: 2, template: discardingTemplate }, { checkpoint: {} });
      cluster.advance(200);
      cluster.edit(mistake);
      cluster.breakNode(cluster.workerNodes[0]!, 'off');
      cluster.edit({ suspend: true });
      cluster.advance(2);
      cluster.edit({ suspend: false });
      cluster.advance(3600);
      assert.deepEqual([cluster.status.phase, cluster.podNames], ['Pending', []]);
    });

    it('does not stay suspended because a finalizer holds a pod that has ended', () => {
      const cluster = refused();
      cluster.change('vgg-w1-a1', {}, { finalizers: ['example.com/audit'] });
      cluster.edit({ suspend: true });
      cluster.reconcile();
      cluster.remove('vgg-w0-a1');
      cluster.terminate('vgg-w1-a1', 143);
      cluster.edit({ suspend: false });
      cluster.reconcile();
      assert.deepEqual(columnsOf(cluster), ['Pending', '0/2', 'User']);
    });
  });
}

describe('a new job whose spec is refused', () => {
  it('can be suspended and resumed, and starts its first attempt once it is corrected', () => {
    const cluster = new SimulatedCluster(specOf({ ...mistakes['fails the schema'], suspend: true }));
    cluster.reconcile();
    assert.deepEqual(columnsOf(cluster), ['Suspended', undefined, 'User']);
    cluster.edit({ suspend: false });
    cluster.reconcile();
    assert.deepEqual(columnsOf(cluster), ['Pending', undefined, 'User']);
    cluster.edit(corrected);
    cluster.reconcile();
    assert.deepEqual(cluster.podNames, ['vgg-w0-a1', 'vgg-w1-a1']);
  });
});
