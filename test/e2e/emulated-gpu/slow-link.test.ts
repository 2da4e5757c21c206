import assert from 'node:assert/strict';
import { complete, programNamed } from '../outcomes.ts';
import { EmulatedGpuRig } from './rig.ts';

describe('exposed communication on emulated GPUs with a slow link @native', function () {
  this.timeout(300_000);
  let rig: EmulatedGpuRig;
  beforeEach(() => void (rig = new EmulatedGpuRig()));
  afterEach(() => rig.close());

  const bytesPerSecond = 8000;
  const steps = 12;
  const jobs = {
    'Int4 between two pods': { program: programNamed('validated'), sharding: 'Optimizer', quantization: 'Int4' },
    // With Hybrid, validation gathers weights too. Those bytes belong to no step, so this job does not validate.
    'Hybrid within one pod @slow': {
      program: programNamed('small'),
      sharding: 'Hybrid',
      processesPerWorker: 2,
      envByWorker: [],
    },
  } as const;

  for (const [name, job] of Object.entries(jobs)) {
    it(`is most of the time that the bytes of a step need: ${name}`, async () => {
      const options = { ...job, worldSize: 2, steps };
      const { reports } = await complete(rig, await rig.onGpus(options, { bytesPerSecond, delayMs: 0 }));
      const { communication, trained } = reports[0]!;
      const { exposedSeconds, bytesByCollective } = communication;
      const linkSeconds = bytesByCollective['nccl']! / bytesPerSecond;
      const times = JSON.stringify({ exposedSeconds, linkSeconds, trained });
      // The model computes next to nothing, so nothing hides the link.
      assert.ok(exposedSeconds > 0.7 * linkSeconds, times);
      assert.ok(exposedSeconds < 1.2 * trained.seconds, times);
    });
  }
});
