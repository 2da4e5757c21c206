import assert from 'node:assert/strict';
import { relativeError } from '../../../worker/hugging-face/testing/fine-tune.ts';
import { complete, programNamed } from '../outcomes.ts';
import { type WorkerGroupOptions } from '../worker-group.ts';
import { EmulatedGpuRig, twoByTwo } from './rig.ts';

describe('workers on emulated GPUs', function () {
  this.timeout(900_000);
  let rig: EmulatedGpuRig;
  beforeEach(() => void (rig = new EmulatedGpuRig()));
  afterEach(() => rig.close());

  const dense = { program: programNamed('accumulating'), globalBatchSize: 12, everySteps: 8 };

  async function assertWeightsOfCpus(job: WorkerGroupOptions, tolerance: number) {
    const reference = await complete(rig, rig.onCpus(job));
    const error = relativeError(await rig.weights(), await rig.weights('reference'));
    console.log(`      the weights differ by ${error.toExponential(1)}`);
    assert.ok(error < tolerance);
    return reference;
  }

  it('train to the weights of one CPU rank on 2 × 2 ranks with Hybrid @native', async () => {
    await complete(rig, await rig.onGpus({ ...dense, ...twoByTwo, steps: 24, sharding: 'Hybrid' }));
    await assertWeightsOfCpus({ ...dense, worldSize: 1, steps: 24 }, 1e-5);
  });
});
