import assert from 'node:assert/strict';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import * as fc from 'fast-check';
import { hasEnded, type Node } from '../../kube/core.ts';
import { ApiError } from '../../kube/errors.ts';
import { Store } from '../../kube/store.ts';
import { conditionOf } from '../conditions.ts';
import { discardingTemplate, SimulatedCluster, specOf } from '../testing/simulated-cluster.ts';
import { SimulatedKueue } from '../testing/simulated-kueue.ts';

const gpu = 'nvidia.com/gpu';
const tickSeconds = 20;

/** A job of 2 to 4 workers on nodes of one GPU, with a scheduler and kubelets. */
class Pool extends SimulatedCluster {
  readonly #nodes = new Store<Node>();
  trainedSeconds = 0;
  /** The pods that Kueue admits, if the job is queued. */
  quota = 4;
  /** Called for a worker that is about to start. It may fail it instead. */
  onStart = (name: string) => this.run(name);

  constructor(nodes: number, spec: object = {}) {
    const workers = { replicas: 4, minReplicas: 2, resourceName: gpu };
    super(specOf({ workers, checkpoint: { volumeClaimName: 'saved' }, failurePolicy: { maxRestarts: 0 }, ...spec }));
    this.nodes = { availability: 'served', store: this.#nodes };
    for (let index = 0; index < nodes; index++) this.setNode(index, true);
  }

  setNode(index: number, exists: boolean): void {
    const metadata = { name: `n${index}`, labels: { pool: 'spot' } };
    if (exists) this.#nodes.put({ metadata, status: { allocatable: { [gpu]: '1' } } });
    else this.#nodes.remove({ metadata });
  }

  advance(seconds: number): void {
    for (let second = 0; second < seconds; second += tickSeconds, this.nowMs += 1000 * tickSeconds) {
      if (this.kueue?.workload) this.kueue.admit(this.quota);
      for (let round = 0; round < 4; round++) this.reconcileOnce();
      for (const { metadata } of this.pods.list()) if (metadata.deletionTimestamp) this.remove(metadata.name);
      for (const name of this.podNames) if (this.pod(name).spec.nodeName === undefined) this.#place(name);
      if (this.status.phase === 'Running') this.trainedSeconds += tickSeconds;
    }
  }

  #place(name: string): void {
    const used = this.pods.list().flatMap((pod) => (hasEnded(pod) ? [] : pod.spec.nodeName));
    const node = this.#nodes.list().find(({ metadata }) => !used.includes(metadata.name));
    if (node === undefined) return this.schedule(name, { reason: 'Unschedulable', message: `Insufficient ${gpu}` });
    this.pod(name).spec.nodeName = node.metadata.name;
    this.schedule(name);
    this.onStart(name);
  }

  /** Fails every worker of an attempt with 3 workers. */
  failAtThree(reason: string, exitCode: number, fields: object = {}): void {
    const message = JSON.stringify({ class: 'any', reason, rank: 0, message: 'it does not work', ...fields });
    this.onStart = (name) =>
      this.status.workers?.desired === 3 ? this.terminate(name, exitCode, { message }) : this.run(name);
  }

  get outlook(): string {
    return conditionOf(this.status, 'ReducedSize')!.message;
  }

  get sizes(): number[] {
    return (this.status.elastic?.resizes ?? []).map(({ to }) => to).toReversed();
  }
}

const withoutStorage = {
  workers: { replicas: 4, minReplicas: 2, resourceName: gpu, template: discardingTemplate },
  checkpoint: {},
};

describe('an elastic job', () => {
  it('shrinks if only its last pod cannot reach the zone of a shared volume', () => {
    const pool = new Pool(3);
    const schedule = pool.schedule.bind(pool);
    const message = `0/4 nodes are available: 1 node(s) had volume node affinity conflict, 3 Insufficient ${gpu}.`;
    pool.schedule = (name, failure) => schedule(name, failure && { reason: 'Unschedulable', message });
    pool.advance(200);
    assert.deepEqual([pool.sizes, pool.status.phase], [[3], 'Running']);
  });

  it('keeps a rank 0 that has the only checkpoints while it waits for a node', () => {
    const pool = new Pool(4, withoutStorage);
    pool.advance(60);
    pool.setNode(1, false);
    pool.advance(140);
    pool.setNode(1, true);
    pool.advance(100);
    assert.deepEqual([pool.sizes, pool.status.phase], [[], 'Running']);
    assert.ok(pool.podNames.some((name) => name.endsWith('-w0-a1')));
  });

  it('continues on the nodes that are left, and grows back without a restart', () => {
    const pool = new Pool(4);
    pool.advance(60);
    pool.setNode(1, false);
    pool.advance(200);
    assert.deepEqual(pool.podNames, ['vgg-s3-a3', 'vgg-w0-a3', 'vgg-w1-a3', 'vgg-w2-a3']);
    assert.deepEqual([pool.status.workers?.summary, pool.condition('ReducedSize')], ['3/4', 'True Resized']);
    const { restarts } = pool.status;
    pool.setNode(4, true);
    pool.advance(200);
    assert.deepEqual([pool.sizes, pool.status.phase, pool.status.restarts], [[3, 4], 'Running', restarts]);
    assert.deepEqual([pool.podNames.length, pool.condition('ReducedSize')], [4, 'False FullSize']);
    assert.equal(pool.events.filter((reason) => reason === 'Resized').length, 2);
  });

  it('does not stop to grow if its image is too new to start again under this operator', () => {
    const pool = new Pool(3);
    pool.advance(300);
    pool.forgeStatus({ workerVersion: '99.0.0' });
    pool.setNode(3, true);
    pool.advance(600);
    assert.deepEqual([pool.sizes, pool.status.phase], [[3], 'Running']);
  });

  describe('with a proxy first in every pod', () => {
    function meshedPool(): Pool {
      const pool = new Pool(4);
      pool.admitPod = ({ spec }) => void spec.containers.unshift({ name: 'istio-proxy' });
      pool.advance(60);
      return pool;
    }

    it('keeps its checkpoints on its claim, and shrinks and grows', () => {
      const pool = meshedPool();
      assert.equal(pool.condition('CheckpointsPersistent'), 'True OnVolume');
      pool.setNode(1, false);
      pool.advance(200);
      pool.setNode(4, true);
      pool.advance(200);
      assert.deepEqual([pool.sizes, pool.status.phase], [[3, 4], 'Running']);
      assert.deepEqual(
        pool.pods.list().map(({ spec }) => spec.containers[0]?.name),
        Array(4).fill('istio-proxy'),
      );
    });

    it('gives a worker that is still starting no time for a checkpoint, although its proxy is ready', () => {
      const pool = meshedPool();
      const running = { state: { running: {} } };
      const containerStatuses = [
        { name: 'istio-proxy', ready: true, started: true, ...running },
        { name: 'worker', ready: false, started: false, ...running },
      ];
      pool.change('vgg-w1-a1', { containerStatuses });
      pool.edit({ suspend: true });
      pool.reconcileOnce();
      const deletions = pool.plan()!.actions.filter((action) => action.kind === 'deletePod');
      const graceOf = (pod: string) => deletions.find(({ name }) => name === pod)!.graceSeconds;
      assert.deepEqual([graceOf('vgg-w0-a1'), graceOf('vgg-w1-a1')], [undefined, 30]);
    });
  });

  it('says what keeps it from growing', () => {
    const pool = new Pool(3);
    pool.advance(200);
    assert.match(pool.outlook, /grows when its standby pods are scheduled/);

    const node = pool.nodes!.store.get('/n0')!;
    node.spec = { unschedulable: true };
    pool.setNode(3, true);
    pool.advance(200);
    assert.match(pool.outlook, /does not grow while its node n0 is cordoned/);

    node.spec = {};
    const report = { job: { uid: 'job-1', attempt: pool.status.attempt! }, step: 5, totalSteps: 9, engine: 'xla' };
    pool.report = { ...report, overdueCheckpointStep: 4 };
    pool.advance(200);
    assert.match(pool.outlook, /does not grow while it cannot write checkpoints/);

    pool.report = { ...report, checkpoint: { step: 4, time: new Date(pool.nowMs).toISOString() } };
    pool.advance(20);
    assert.match(pool.outlook, /grows to 4 once there has been room for 60 s/);

    pool.advance(200);
    pool.setNode(3, false);
    pool.advance(200);
    pool.setNode(3, true);
    pool.advance(60);
    assert.match(pool.outlook, /grows to 4 once there has been room for 120 s; each growth .* doubles this wait/);
  });

  it('starts on as many nodes as it can get, but not below its minimum', () => {
    const pool = new Pool(1);
    pool.advance(400);
    assert.deepEqual([pool.sizes, pool.status.phase], [[], 'Starting']);
    pool.setNode(1, true);
    pool.advance(200);
    assert.deepEqual([pool.sizes, pool.status.phase], [[2], 'Running']);
  });

  it('shrinks instead of releasing its nodes, if the operator has missed the shortage', () => {
    const pool = new Pool(3);
    pool.advance(20);
    pool.nowMs += 900_000;
    pool.advance(20);
    assert.deepEqual([pool.sizes, pool.status.restarts?.uncounted], [[3], undefined]);
  });

  it('starts within a ResourceQuota, and grows when that is raised', () => {
    const pool = new Pool(4);
    let quota = 3;
    const refusal = new ApiError(403, 'Forbidden', 'exceeded quota');
    pool.admitPod = () => (pool.podNames.length < quota ? undefined : refusal);
    pool.advance(200);
    assert.deepEqual([pool.sizes, pool.status.phase], [[3], 'Running']);
    quota = 4;
    pool.advance(200);
    assert.deepEqual([pool.sizes, pool.status.phase], [[3, 4], 'Running']);
  });

  it('keeps its admission while another Workload waits for the quota', () => {
    const pool = new Pool(3, { scheduling: { queueName: 'gpus' } });
    const { localQueues } = (pool.kueue = new SimulatedKueue());
    const setPending = (pendingWorkloads: number) => {
      const metadata = { namespace: 'other', name: 'team', resourceVersion: String(pendingWorkloads) };
      localQueues.store.put({ metadata, spec: { clusterQueue: 'gpus' }, status: { pendingWorkloads } });
    };
    pool.advance(240);
    setPending(1);
    pool.setNode(3, true);
    pool.advance(600);
    assert.deepEqual([pool.sizes, pool.status.phase], [[3], 'Running']);
    setPending(0);
    pool.advance(240);
    assert.deepEqual([pool.sizes, pool.status.phase], [[3, 4], 'Running']);
  });

  it('keeps training beside a node that flaps at any rate', () => {
    for (const periodSeconds of [40, 200]) {
      const pool = new Pool(4);
      for (let period = 0; period < 3600 / periodSeconds; period++) {
        pool.setNode(3, period % 2 === 0);
        pool.advance(periodSeconds);
      }
      assert.ok(pool.trainedSeconds > 2400, `${pool.trainedSeconds} s at ${periodSeconds}`);
    }
  });

  for (const [reason, exitCode, sizes] of [
    ['MemoryBudget', exitCodes.configuration, [3, 4]],
    ['OutOfMemory', exitCodes.outOfMemory, [3, 4]],
    ['UnevenBatch', exitCodes.configuration, [3, 2]],
  ] as const) {
    it(`does not try a size twice after ${reason}, and says so`, () => {
      const pool = new Pool(3);
      pool.failAtThree(reason, exitCode);
      pool.advance(600);
      assert.deepEqual([pool.sizes, pool.status.restarts?.counted], [sizes, 0]);
      assert.match(pool.outlook, /3 (or fewer )?workers, and will not try that again/);
    });
  }

  it('tries two smaller plans at a size before it excludes that, and uses their budget only there', () => {
    const pool = new Pool(3);
    pool.failAtThree('OutOfMemory', exitCodes.outOfMemory, { startupPlan: { device: 'gpu', peakBytes: 2 ** 36 } });
    pool.advance(600);
    assert.deepEqual([pool.sizes, pool.status.restarts?.counted], [[3, 4], 0]);
    assert.deepEqual(
      pool.status.memoryRetries?.map(({ budget }) => budget),
      ['46.2Gi', '54.4Gi'],
    );
    pool.setNode(3, true);
    pool.advance(600);
    assert.deepEqual([pool.status.phase, pool.condition('MemoryBudgetLowered')], ['Running', 'False NotLowered']);
    assert.doesNotMatch(JSON.stringify(pool.pods.list()), /budget/);
  });

  it('frees a GPU that is too little for a larger size, and tries again later or with a new node', () => {
    const pool = new Pool(3);
    pool.failAtThree('UnevenBatch', exitCodes.configuration);
    pool.advance(600);
    assert.deepEqual([pool.sizes, pool.podNames.length], [[3, 2], 4]);
    const { attempt } = pool.status;
    pool.advance(600);
    assert.deepEqual([pool.podNames.length, pool.status.attempt], [2, attempt]);
    assert.match(pool.outlook, /has deleted its standby pods, .* after an hour, or when a node is added/);
    pool.advance(3600);
    assert.equal(pool.podNames.length, 4);
    pool.advance(1000);
    assert.equal(pool.podNames.length, 2);
    pool.setNode(3, true);
    pool.advance(200);
    assert.deepEqual([pool.sizes, pool.status.phase], [[3, 2, 4], 'Running']);
  });

  it('has no standby pod after its last step, and promises no growth once it has finished', () => {
    const pool = new Pool(3);
    pool.advance(200);
    const [standby, first, ...others] = pool.podNames;
    pool.terminate(first!, 0);
    pool.advance(40);
    assert.ok(!pool.podNames.includes(standby!));
    for (const name of others) pool.terminate(name, 0);
    pool.advance(20);
    assert.deepEqual([pool.status.phase, pool.outlook], ['Succeeded', 'the job ended with 3 of its 4 workers']);
  });

  it('says that it starts again from step 0 if it shrinks without persistent checkpoints', () => {
    for (const spec of [withoutStorage, {}]) {
      const pool = new Pool(4, spec);
      pool.advance(60);
      pool.report = { job: { uid: 'job-1', attempt: 1 }, step: 5, totalSteps: 9, engine: 'wasm' };
      pool.advance(60);
      pool.setNode(1, false);
      pool.advance(2400);
      assert.deepEqual([pool.sizes, pool.status.phase], [[3], 'Running']);
      const saysSo = pool.status.elastic!.resizes[0]!.message.startsWith('training starts again from step 0');
      assert.equal(saysSo, spec === withoutStorage);
    }
  });

  it('does not grow if that would lose its checkpoints', () => {
    const pool = new Pool(3, withoutStorage);
    pool.advance(200);
    pool.setNode(3, true);
    pool.advance(400);
    assert.deepEqual([pool.sizes, pool.podNames.length], [[3], 3]);
    assert.match(pool.outlook, /does not grow/);
  });

  it('has no pods while it is suspended, and then tries its full size', () => {
    const pool = new Pool(3);
    pool.advance(200);
    pool.edit({ suspend: true });
    pool.advance(60);
    assert.deepEqual([pool.podNames, pool.sizes], [[], [3, 4]]);
  });

  it('frees the quota that it does not use in a queue, and is admitted again when a node is added', () => {
    const pool = new Pool(3, { scheduling: { queueName: 'gpus' } });
    const kueue = (pool.kueue = new SimulatedKueue());
    pool.advance(240);
    assert.partialDeepStrictEqual(kueue.workload.spec.podSets, [{ count: 4, minCount: 2 }]);
    assert.deepEqual([pool.podNames.length, kueue.workload.status?.reclaimablePods?.[0]?.count], [3, 1]);
    pool.setNode(3, true);
    pool.advance(240);
    assert.deepEqual(
      [pool.sizes, pool.status.phase, kueue.workload.status?.reclaimablePods],
      [[3, 4], 'Running', undefined],
    );
  });

  it('uses a node that is added in a queue just when it would shrink', () => {
    const pool = new Pool(3, { scheduling: { queueName: 'gpus' } });
    pool.kueue = new SimulatedKueue();
    pool.advance(100);
    pool.setNode(3, true);
    pool.advance(1200);
    assert.equal(pool.status.workers?.summary, '4/4');
  });

  it('records no growth if a new node brings no quota, and asks only once', () => {
    const pool = new Pool(4, { scheduling: { queueName: 'gpus' } });
    pool.kueue = new SimulatedKueue();
    pool.quota = 3;
    pool.advance(240);
    assert.match(
      pool.outlook,
      /when a node is added and no other Workload waits, but not when quota becomes free; .* suspend and resume it/,
    );
    pool.setNode(4, true);
    pool.advance(1200);
    assert.deepEqual([pool.sizes, pool.status.phase, pool.status.attempt], [[3, 3], 'Running', 2]);
    assert.partialDeepStrictEqual(pool.status.elastic!.resizes[0], { from: 3, to: 3 });

    pool.quota = 4;
    for (const suspend of [true, false]) {
      pool.edit({ suspend });
      pool.advance(100);
    }
    assert.equal(pool.status.workers?.summary, '4/4');
  });

  it('does not promise to notice new nodes in a queue if the operator may not list them', () => {
    const pool = new Pool(4, { scheduling: { queueName: 'gpus' } });
    pool.nodes = { ...pool.nodes!, availability: 'forbidden' };
    pool.kueue = new SimulatedKueue();
    pool.quota = 3;
    pool.advance(100);
    assert.match(pool.outlook, /only at its next admission, because the operator may not list nodes/);
  });

  it('ends at the largest size that its nodes allow, whatever they did before', () => {
    const change = fc.tuple(fc.nat(4), fc.boolean(), fc.integer({ min: 1, max: 8 }), fc.boolean());
    const property = fc.property(fc.array(change, { maxLength: 8 }), fc.boolean(), (changes, isQueued) => {
      const pool = new Pool(4, isQueued ? { scheduling: { queueName: 'gpus' } } : {});
      if (isQueued) pool.kueue = new SimulatedKueue();
      for (const [node, exists, ticks, crashes] of changes) {
        pool.setNode(node, exists);
        pool.advance(ticks * tickSeconds);
        if (crashes) pool.restartOperator();
      }
      for (const node of [0, 1]) pool.setNode(node, true);
      pool.advance(1200);
      const expected = Math.min(4, pool.nodes!.store.list().length);
      assert.partialDeepStrictEqual(pool.status, {
        phase: 'Running',
        workers: { ready: expected },
        restarts: { counted: 0 },
      });
    });
    fc.assert(property, { numRuns: 5 });
  });
});

describe('an elastic job whose spec is refused', () => {
  it('keeps its workers and its standby pod until it is suspended', () => {
    const pool = new Pool(3);
    pool.advance(1200);
    pool.edit({ cleanup: { pods: 'Some' } });
    pool.advance(60);
    assert.deepEqual([pool.status.workers?.summary, pool.podNames.length], ['3/3', 4]);
    pool.edit({ suspend: true });
    pool.advance(60);
    assert.deepEqual([pool.status.phase, pool.podNames], ['Suspended', []]);
  });
});
