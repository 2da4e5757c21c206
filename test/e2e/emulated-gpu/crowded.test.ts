import assert from 'node:assert/strict';
import { programNamed } from '../outcomes.ts';
import { EmulatedGpuRig } from './rig.ts';

describe('a worker whose GPU is mostly held by other processes', function () {
  this.timeout(300_000);
  let rig: EmulatedGpuRig;
  beforeEach(() => void (rig = new EmulatedGpuRig()));
  afterEach(() => rig.close());

  it('tells the operator the size of the plan that did not get its pool @native', async () => {
    const job = { worldSize: 1, program: programNamed('large'), globalBatchSize: 4096 };
    const [only] = rig.start(await rig.onGpus(job, { memoryMiB: 81_920, othersMiB: 79_000 }));
    const { code, termination } = await only!.ended;
    assert.equal(code, 12, only!.output);
    assert.match(termination?.message ?? '', /^the plan needs .* were free/);
    assert.equal(termination?.startupPlan?.device, 'gpu');
    assert.ok(termination.startupPlan.peakBytes > 2 ** 31);
    assert.ok(termination.startupPlan.poolBytes! < 2 ** 30);
  });
});
