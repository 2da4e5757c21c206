import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { Registry } from 'prom-client';
import { watchJobs } from './job-metrics.ts';
import { SimulatedCluster, specOf } from './trainingjob/testing/simulated-cluster.ts';

const onGpus = specOf({ workers: { replicas: 2, resourceName: 'nvidia.com/gpu' } });

describe('job metrics', () => {
  let world: SimulatedCluster;
  let registry: Registry;
  let foreign: string[];

  const begin = (spec = specOf()) => {
    world = new SimulatedCluster(spec);
    registry = new Registry();
    const clock = { nowMs: () => world.nowMs, monotonicMs: () => world.nowMs, after: () => () => undefined };
    foreign = [];
    watchJobs(registry, world, clock, (namespace) => foreign.includes(namespace));
    world.reconcile();
  };
  beforeEach(() => begin());

  const scrape = async () => (await registry.metrics()).split('\n').filter((line) => !line.startsWith('#'));
  /** Values of a metric, keyed by its labels other than namespace and job_name. */
  const values = async (name: string) =>
    Object.fromEntries(
      (await scrape())
        .filter((line) => line.startsWith(`hayate_job_${name}{`))
        .map((line) => {
          const [, labels = '', value] = /\{namespace="n",job_name="vgg",?(.*)\} (.+)$/.exec(line) ?? [];
          return [labels, Number(value)];
        }),
    );
  const phase = async () =>
    Object.entries(await values('phase')).flatMap(([labels, value]) => (value === 1 ? [labels] : []));
  const startAll = () => {
    for (const name of ['vgg-w0-a1', 'vgg-w1-a1']) world.run(name);
    world.reconcile();
  };

  it('report the phase and the waiting time', async () => {
    world.nowMs += 7000;
    assert.deepEqual(await phase(), ['phase="Starting"']);
    assert.deepEqual(await values('waiting_seconds'), { '': 7 });
    startAll();
    assert.deepEqual(await phase(), ['phase="Running"']);
    assert.deepEqual(await values('waiting_seconds'), { '': 0 });
    assert.deepEqual(await values('workers_ready'), { '': 2 });
  });

  it('count one GPU per process for resource claims', async () => {
    const template = { spec: { containers: [{ name: 'worker', resources: { claims: [{ name: 'gpu' }] } }] } };
    begin(specOf({ workers: { replicas: 2, processesPerWorker: 3, template } }));
    startAll();
    assert.deepEqual(await values('gpus'), { '': 6 });
  });

  it("are served whatever numbers and times a tenant writes into a job's status", async () => {
    const integer = fc.oneof(fc.integer({ min: -2, max: 2 }), fc.maxSafeInteger());
    const time = fc.constantFrom('0001-01-01T00:00:00Z', '9999-12-31T23:59:59Z', 'never');
    const loss = fc.constantFrom('-1', 'NaN', 'Infinity', '1e999');
    const scrapes = fc.asyncProperty(integer, integer, time, loss, async (counted, step, time, loss) => {
      begin();
      startAll();
      const { goodput } = world.status;
      const progress = { step, totalSteps: step, time, loss };
      world.forgeStatus({ restarts: { counted, uncounted: 0 }, goodput: { ...goodput, time }, progress });
      assert.equal((await phase()).length, 1);
    });
    await fc.assert(scrapes);
  });

  it('omit jobs that another operator manages', async () => {
    assert.notDeepEqual(await values('phase'), {});
    foreign.push('n');
    assert.deepEqual(await values('phase'), {});
  });

  it('do not count suspended time as waiting', async () => {
    world.edit({ suspend: true });
    world.reconcile();
    world.nowMs += 100_000;
    assert.deepEqual(await values('waiting_seconds'), { '': 0 });
    world.edit({ suspend: false });
    for (const name of world.podNames) world.remove(name);
    world.reconcile();
    world.nowMs += 3000;
    assert.deepEqual(await values('waiting_seconds'), { '': 3 });
  });

  it('count restarts and report the time, rank, node and cause of each failure', async () => {
    startAll();
    assert.deepEqual(await values('restarts_total'), { '': 0 });
    world.pod('vgg-w1-a1').spec.nodeName = 'gpu-7';
    world.terminate('vgg-w1-a1', 137);
    world.reconcile();
    assert.deepEqual(await values('restarts_total'), { '': 1 });
    const labels = 'attempt="1",cause="killed",rank="1",node="gpu-7"';
    assert.deepEqual(await values('failure_timestamp_seconds'), { [labels]: world.nowMs / 1000 });
    assert.deepEqual(await phase(), ['phase="Restarting"']);
  });

  it('report the latest progress of rank 0', async () => {
    startAll();
    assert.deepEqual(await values('step'), {});
    const job = { uid: 'job-1', attempt: 1 };
    const checkpoint = { step: 1, time: '2026-01-01T00:00:00Z' };
    const validation = { step: 2, metrics: { loss: 0.5, accuracy: 0.75 } };
    world.report = { job, step: 2, totalSteps: 3, engine: 'wasm', loss: 0.25, validation, checkpoint };
    world.nowMs += 20_000;
    world.reconcile();
    assert.deepEqual(await values('step'), { '': 2 });
    assert.deepEqual(await values('steps'), { '': 3 });
    assert.deepEqual(await values('loss'), { '': 0.25 });
    assert.deepEqual(await values('validation'), { 'metric="loss"': 0.5, 'metric="accuracy"': 0.75 });
    assert.deepEqual(await values('checkpoint_step'), { '': 1 });
    assert.deepEqual(await values('checkpoint_overdue'), { '': 0 });
    assert.deepEqual(await values('progress_timestamp_seconds'), { '': world.nowMs / 1000 });
  });

  it('accumulate GPU seconds', async () => {
    begin(onGpus);
    assert.deepEqual(await values('gpus'), { '': 0 });
    world.schedule('vgg-w0-a1');
    assert.deepEqual(await values('gpus'), { '': 1 });
    world.nowMs += 10_000;
    await scrape();
    world.schedule('vgg-w1-a1');
    world.nowMs += 10_000;
    assert.deepEqual(await values('gpu_seconds_total'), { '': 30 });
    startAll();
    for (const name of world.podNames) world.terminate(name, 0);
    world.nowMs += 10_000;
    assert.deepEqual(await values('gpus'), { '': 0 });
    assert.deepEqual(await values('gpu_seconds_total'), { '': 30 });
  });

  it('disappear when the job is deleted', async () => {
    assert.ok((await scrape()).some((line) => line.includes('job_name="vgg"')));
    world.jobs.remove(world.job!);
    assert.deepEqual(
      (await scrape()).filter((line) => line !== ''),
      [],
    );
  });
});
