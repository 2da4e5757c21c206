import assert from 'node:assert/strict';
import { completeBoth, isDryRun, onGpus, rig, shareOneGpu } from './gpu-rig.ts';
import { type Completed, complete, outputs, programNamed } from './outcomes.ts';
import type { WorkerGroupOptions } from './worker-group.ts';

describe('the Triton kernels for experts, on ranks that share a GPU @gpu', function () {
  shareOneGpu(this);

  const off = { HAYATE_EXPERT_KERNELS: 'off' };
  const jobOf = (options: WorkerGroupOptions): WorkerGroupOptions => ({
    ...onGpus,
    program: programNamed('experts'),
    precision: 'BFloat16',
    deterministic: true,
    worldSize: 2,
    globalBatchSize: 4,
    steps: 20,
    ...options,
  });
  const lossOf = ({ reports }: Completed) => reports[0]!.loss!;

  it('train like ordinary ops, with sharded weights', async () => {
    const [kernels, ordinary] = await completeBoth(
      jobOf({ sharding: 'Full' }),
      jobOf({ sharding: 'Full', envByWorker: [off, off] }),
    );
    assert.doesNotMatch(outputs(kernels.workers), /fall back/);
    assert.ok(Math.abs(lossOf(kernels) / lossOf(ordinary) - 1) < 0.01, `${lossOf(kernels)}, not ${lossOf(ordinary)}`);
  });

  it('give the same weights in each run', async () => {
    const [first, second] = await completeBoth(jobOf({}), jobOf({}));
    assert.equal(first.digest, second.digest);
  });

  it('are used by no rank if one rank lacks them', async () => {
    const { workers } = await complete(rig, jobOf({ envByWorker: [{}, off] }));
    if (!isDryRun) assert.match(workers[0]!.output, /fall back .*: on rank 1, HAYATE_EXPERT_KERNELS is off/);
  });
});
