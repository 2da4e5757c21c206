import assert from 'node:assert/strict';
import { fitsPool, requestsOf } from '../../worker/compile/budget/fragmentation.ts';
import { peakBytes } from '../../worker/compile/budget/peak.ts';
import { hostBytes } from '../../worker/compile/build.ts';
import { estimatedTarget } from '../../worker/compile/plan-target.ts';
import type { EngineSettings } from '../../worker/engine/engine.ts';
import type { GpuModel } from '../../worker/engine/gpu-models.ts';
import { assertFitsItsPool, largeJobs, type PublishedJob, planExample } from './examples.ts';

const oneGpu = { workers: { replicas: 1, processesPerWorker: 1 }, training: { globalBatchSize: 1 } };
const lora = { targetModules: 'all-linear' };
const qwen35 = { model: `${import.meta.dirname}/qwen3_5-9b`, data: '/absent.jsonl', lora };

/** The examples name no GPU, so they get the smallest that Hayate knows. */
const jobs: Readonly<Record<string, PublishedJob>> = {
  'gpt2.yaml on an L4': { example: 'gpt2', gpu: 'l4' },
  'resnet50.yaml on an L4': { example: 'resnet50', gpu: 'l4' },
  'nodes.yaml on an L4 @long': { example: 'nodes', gpu: 'l4' },
  "the guide's GPT-2 on the H200 of GKE @long": {
    example: 'gpt2',
    gpu: 'h200',
    workers: { replicas: 2, processesPerWorker: 8 },
    training: { globalBatchSize: 128 },
  },
  'Qwen3.5 9B with LoRA on an A100 with 40 GB @long': {
    example: 'chat-8b',
    gpu: 'a100-40gb',
    ...oneGpu,
    parameters: qwen35,
  },
  ...Object.fromEntries(Object.entries(largeJobs).map(([title, job]) => [`${title} on an H100 @long`, job])),
};

/** Two bytes for each weight that the job loads. */
const bfloat16FilesBytes = { 'Qwen3-30B-A3B with LoRA': 2 * 30.53e9, 'GLM-4.5-Air with LoRA': 2 * 106e9 };

describe("an estimated plan in a model of XLA's allocator", function () {
  this.timeout(600_000);

  for (const [title, job] of Object.entries(jobs))
    it(`fits its pool: ${title}`, async () => {
      const { planned, target } = await planExample(job);
      console.log(`      ${assertFitsItsPool(planned, target)}`);
    });

  for (const [title, filesBytes] of Object.entries(bfloat16FilesBytes))
    it(`needs less host memory than the files of its model have: ${title} @long`, async () => {
      const { planned } = await planExample(jobs[`${title} on an H100 @long`]!);
      const podBytes = 8 * hostBytes(planned, 8);
      assert.ok(podBytes <= filesBytes, String(podBytes));
    });

  it('makes room if fragmentation exceeds the margin of the peak @long', async () => {
    // A pool can be no larger than this limit, and the first plan of this job wastes 6 % of it.
    const memory = { totalBytes: 79 * 2 ** 30, limitBytes: Math.floor(71.1 * 2 ** 30) };
    const limited = (settings: EngineSettings, gpu: GpuModel) => ({ ...estimatedTarget(settings, true, gpu), memory });
    const { planned, target } = await planExample(largeJobs['GLM-4.5-Air with LoRA'], limited);
    const requests = requestsOf({ ...planned, evaluation: planned.validation?.evaluation }, target.bytesOf);
    assert.ok(fitsPool(requests, planned.memoryAccount!.poolBytes));
    assert.ok(peakBytes(planned) < 0.98 * memory.limitBytes, String(peakBytes(planned)));
  });
});
