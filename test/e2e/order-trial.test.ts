import assert from 'node:assert/strict';
import path from 'node:path';
import { EmulatedGpuRig } from './emulated-gpu/rig.ts';
import { complete, outputs, programNamed } from './outcomes.ts';
import { patience, WorkerRig } from './worker-group.ts';

describe('the trial of both orders @e2e', () => {
  let rig: WorkerRig;
  beforeEach(() => void (rig = new WorkerRig()));
  afterEach(() => rig.close());

  // TwoShot sends even the trial's times through the communication threads.
  const job = {
    ...patience,
    program: programNamed('several-buckets'),
    algorithm: 'TwoShot',
    worldSize: 2,
    microBatchSize: 2,
    steps: 110,
    everySteps: 20,
  } as const;

  it('starts again after a stop, and gives the weights of a stated order despite validation and checkpoints @slow', async () => {
    const stopped = rig.start({ ...job, parameters: { batchMs: 200 } });
    await stopped[0]!.waitForOutput(/wrote .*step-20/);
    stopped[1]!.signal('SIGTERM');
    await Promise.all(stopped.map(({ ended }) => ended));
    assert.doesNotMatch(outputs(stopped), /measured step/);

    const resumed = await complete(rig, { ...job, attempt: 2 });
    assert.match(resumed.workers[0]!.output, /from step [2-5]\d [^]*measured step: .*speedup over FIFO order: \d/);
    assert.ok(resumed.reports[0]!.communication.schedule!.measured!.fifoSeconds > 0);

    const stated = await complete(rig, { ...job, jobUid: 'stated', jobName: 'stated', order: 'FIFO' });
    assert.equal(stated.reports[0]!.communication.schedule!.order, 'FIFO');
    assert.equal(stated.reports[0]!.communication.schedule!.measured, undefined);
    assert.equal(resumed.digest, stated.digest);
  });

  it('follows rank 0 if a replaced worker has the order of a changed spec @slow', async () => {
    const rejoining = { ...job, rejoin: true, parameters: { batchMs: 50 } };
    const workers = rig.start({ ...rejoining, order: 'FIFO' });
    await workers[0]!.waitForOutput(/wrote .*step-20/);
    workers[1]!.signal('SIGKILL');
    await workers[1]!.ended;
    rig.replace(workers, 1, { ...rejoining, attempt: 2 });
    const codes = await Promise.all(workers.map(async ({ ended }) => (await ended).code));
    assert.deepEqual(codes, [0, 0], outputs(workers));
    assert.equal(rig.reports(2)[0]!.communication.schedule!.order, 'FIFO');
  });
});

describe('the trial of both orders on emulated GPUs @native', () => {
  let rig: EmulatedGpuRig;
  beforeEach(() => void (rig = new EmulatedGpuRig()));
  afterEach(() => rig.close());

  const program = { module: path.resolve(import.meta.dirname, '../bench/programs/late-weights.ts') };
  const job = { program, worldSize: 2, globalBatchSize: 10, steps: 40, everySteps: 20 };

  for (const deterministic of [false, true]) {
    it(deterministic ? 'does not run with training.deterministic @slow' : 'measures both orders', async () => {
      const options = await rig.onGpus({ ...job, deterministic }, { computes: 0, bytesPerSecond: 2e8 });
      const { reports } = await complete(rig, options);
      assert.equal(reports[0]!.communication.schedule!.measured === undefined, deterministic);
    });
  }
});
