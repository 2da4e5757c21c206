import { largeJobs, type PublishedJob, planExample } from './examples.ts';
import { assertFitsItsPool } from './replay.ts';

const oneGpu = { workers: { replicas: 1, processesPerWorker: 1 }, training: { globalBatchSize: 1 } };
const lora = { targetModules: 'all-linear' };
const qwen35 = { model: `${import.meta.dirname}/qwen3_5-9b`, data: '/absent.jsonl', lora };

/** The examples name no GPU, so they get the smallest that Hayate knows. */
const jobs: Readonly<Record<string, PublishedJob>> = {
  'gpt2.yaml on an L4': { example: 'gpt2', gpu: 'l4' },
  'resnet50.yaml on an L4': { example: 'resnet50', gpu: 'l4' },
  'vit.yaml on an L4 @long': { example: 'vit', gpu: 'l4' },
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

describe("an estimated plan in a model of XLA's allocator", function () {
  this.timeout(600_000);

  for (const [title, job] of Object.entries(jobs))
    it(`fits its pool: ${title}`, async () => {
      const { planned, target } = await planExample(job);
      console.log(`      ${assertFitsItsPool(planned, target)}`);
    });
});
