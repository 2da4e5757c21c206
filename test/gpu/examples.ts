import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import path from 'node:path';
import { parse } from 'yaml';
import { podResourcesOf } from '../../crds/pod-resources.ts';
import { trainingJobSpec } from '../../crds/trainingjob.ts';
import { worldSizeOf } from '../../crds/world-size.ts';
import { fitsPool, requestsOf } from '../../worker/compile/budget/fragmentation.ts';
import { plannedPeakBytes } from '../../worker/compile/budget/peak.ts';
import { buildOptionsOf, type PlannedTraining, planTraining } from '../../worker/compile/build.ts';
import { estimatedTarget, memoryOptionsOf, type PlanTarget } from '../../worker/compile/plan-target.ts';
import { xlaSettings } from '../../worker/engine/choose-engine.ts';
import { describeAccount } from '../../worker/engine/device-memory.ts';
import type { EngineSettings } from '../../worker/engine/engine.ts';
import { type GpuModel, gpuModels } from '../../worker/engine/gpu-models.ts';
import { formatBytes } from '../../worker/format.ts';
import { allowMissingWeights } from '../../worker/models/hugging-face/from-pretrained.ts';
import { fixture } from '../../worker/models/hugging-face/testing/fine-tune.ts';
import { loadProgram } from '../../worker/program/load.ts';
import { parseParameters, withValidationSchedule } from '../../worker/program/parameters.ts';

interface Changes {
  workers?: object;
  training?: object;
  parameters?: object;
  communication?: object;
}

/** The spec of a manifest in deploy/examples/gpu, and what the planner needs of it. */
export async function exampleJob(name: string, changes: Changes = {}) {
  const manifest = readFileSync(path.resolve(import.meta.dirname, `../../deploy/examples/gpu/${name}.yaml`), 'utf8');
  const given = parse(manifest).spec;
  const spec = trainingJobSpec.parse({
    ...given,
    workers: { ...given.workers, ...changes.workers },
    training: { ...given.training, ...changes.training },
    communication: { ...given.communication, ...changes.communication },
  });
  const defined = await loadProgram(spec.training.program, import.meta.dirname);
  const parameters = parseParameters(defined, { ...spec.training.parameters, ...changes.parameters });
  const ranks = { worldSize: worldSizeOf(spec.workers), ranksPerPod: spec.workers.processesPerWorker };
  const options = buildOptionsOf({ ...spec, pod: podResourcesOf(spec) }, ranks);
  return { spec, request: { ...options, program: withValidationSchedule(defined, parameters), parameters } };
}

export interface PublishedJob extends Changes {
  example: string;
  /** As `hayate plan --gpu` takes it. By default, an H100. */
  gpu?: string;
}

/** The parameters of a model of which this folder has the published config. */
const published = (model: string) => ({ model: path.join(import.meta.dirname, model), data: '/absent.jsonl' });
const exact = { communication: { quantization: undefined } };
const chat8b = { example: 'chat-8b', parameters: published('qwen3-8b') };
const full30b = { example: 'chat-8b', parameters: published('qwen3-30b-a3b'), training: { globalBatchSize: 128 } };

/** The jobs of which README and docs/benchmarks.md say that they fit an H100. */
export const largeJobs = {
  "README's 8B job": chat8b,
  "README's 8B job with eight times its batch": { ...chat8b, training: { globalBatchSize: 512 } },
  "README's 8B job with float32 gradients": { ...chat8b, ...exact },
  'Qwen3-30B-A3B with LoRA': { example: 'chat-30b-a3b', parameters: published('qwen3-30b-a3b') },
  'Qwen3-30B-A3B in full': { ...full30b, ...exact },
  'Qwen3-30B-A3B in full with Int4': full30b,
  'GLM-4.5-Air with LoRA': { example: 'chat-30b-a3b', parameters: published('glm-4.5-air') },
  'gpt-oss-20b with LoRA': { example: 'gpt-oss-20b', parameters: published('gpt-oss-20b') },
  'gpt-oss-120b with LoRA': { example: 'gpt-oss-120b', parameters: published('gpt-oss-120b') },
} satisfies Record<string, PublishedJob>;

const llama8b = {
  vocab_size: 128_256,
  hidden_size: 4096,
  intermediate_size: 14_336,
  num_hidden_layers: 32,
  num_attention_heads: 32,
  num_key_value_heads: 8,
  head_dim: 128,
  max_position_embeddings: 2 ** 20,
  tie_word_embeddings: false,
};

/** QLoRA on one GPU. Only the sizes matter, so the model is a tiny Llama that is given those of Llama 8B. */
const longQlora = (gpu: string, sequenceLength: number, packing = false): PublishedJob => ({
  example: 'chat-8b',
  gpu,
  ...exact,
  workers: { replicas: 1, processesPerWorker: 1 },
  training: { globalBatchSize: 1 },
  parameters: {
    model: fixture('llama3'),
    data: '/absent.jsonl',
    config: llama8b,
    lora: { rank: 32, targetModules: 'all-linear' },
    quantization: 'nf4',
    sequenceLength,
    packing,
  },
});

/** Jobs that fit only by the techniques for long sequences. */
export const longJobs = {
  '393,216 tokens of Llama 8B on an H100': longQlora('h100', 393_216),
  '81,920 tokens of Llama 8B on an L4': longQlora('l4', 81_920),
  '81,920 packed tokens of Llama 8B on an L4': longQlora('l4', 81_920, true),
  '131,072 tokens of Qwen3-8B in full on 32 H100': {
    ...chat8b,
    ...exact,
    training: { globalBatchSize: 32 },
    parameters: { ...published('qwen3-8b'), config: { max_position_embeddings: 131_072 }, sequenceLength: 131_072 },
  },
} satisfies Record<string, PublishedJob>;

/** Plans a job as its workers would, by default without compiling. */
export async function planExample(
  { example, gpu = 'h100', ...changes }: PublishedJob,
  targetOf = (settings: EngineSettings, model: GpuModel) => estimatedTarget(settings, true, model),
): Promise<{ planned: PlannedTraining; target: PlanTarget }> {
  const { spec, request } = await exampleJob(example, changes);
  const model = gpuModels.find(({ name }) => name === gpu)!;
  const target = targetOf(xlaSettings({ device: 'gpu', ...spec.training }), model);
  const memory = memoryOptionsOf(spec.memory, target, request.ranks);
  allowMissingWeights();
  try {
    return { planned: await planTraining({ ...request, ...memory }, target), target };
  } finally {
    // Later test files run in the same thread.
    allowMissingWeights(false);
  }
}

/** {@link assertFitsItsPool} shrinks the pool in steps of one such part, so that one size is exactly 1 % smaller. */
const poolParts = 500;

/**
 * Asserts that a job's account is within its GPU, and that its allocations succeed in its pool and in every one that is
 * up to 1 % smaller. Best fit is not monotonic in the size of the pool, so success at one size could be luck.
 * @returns the sizes, for the test's output
 */
export function assertFitsItsPool(planned: PlannedTraining, target: PlanTarget): string {
  const account = planned.memoryAccount!;
  const requests = requestsOf({ ...planned, evaluation: planned.validation?.evaluation }, target.bytesOf);
  let smallestBytes = Infinity;
  const bytesAfter = (steps: number) => (1 - steps / poolParts) * account.poolBytes;
  for (let steps = 0; fitsPool(requests, bytesAfter(steps)); steps++) smallestBytes = bytesAfter(steps);
  const liveBytes = plannedPeakBytes(planned);
  const replayed = `${formatBytes(liveBytes)} are live, and the replay needs ${formatBytes(smallestBytes)}`;
  const sizes = `${describeAccount(account)}; ${replayed}`;
  const { totalBytes, poolBytes, contextBytes, executablesBytes, communicatorsBytes } = account;
  assert.ok(poolBytes + contextBytes + executablesBytes + communicatorsBytes <= totalBytes, sizes);
  assert.ok(smallestBytes >= liveBytes && smallestBytes <= 0.99 * account.poolBytes, sizes);
  return sizes;
}
