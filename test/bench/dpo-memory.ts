/**
 * `npm run bench -- dpo-memory [--models NAMES] [--json]`: the smallest memory budget of `dpo` and of `causal-lm`, with
 * LoRA and 8,192 tokens, compiled for one H100. It needs no GPU and no weights, and downloads XLA's CUDA plugin.
 */
import { spawnSync } from 'node:child_process';
import { mkdtempDisposableSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { parseArgs } from 'node:util';
import { withCudaPlugin } from '../gpu/cuda-plugin.ts';
import { machineWith } from './document.ts';

const qwen3 = { model_type: 'qwen3', num_key_value_heads: 8, max_position_embeddings: 40_960 };

/** The settings of each published config.json that differ from the defaults of transformers. */
const configs: Readonly<Record<string, object>> = {
  'qwen3-0.6b': {
    ...qwen3,
    hidden_size: 1024,
    intermediate_size: 3072,
    num_hidden_layers: 28,
    num_attention_heads: 16,
    tie_word_embeddings: true,
  },
  'qwen3-8b': { ...qwen3, intermediate_size: 12_288, num_hidden_layers: 36 },
};

/** `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const options = {
    models: { type: 'string', default: Object.keys(configs).join() },
    json: { type: 'boolean', default: false },
  } as const;
  const { values } = parseArgs({ args: argv, options });
  const env = await withCudaPlugin(process.env);
  const results = [];
  for (const model of values.models.split(',')) {
    const config = configs[model];
    if (config === undefined) throw new RangeError(`--models ${model}: expected ${Object.keys(configs).join(', ')}`);
    const causalLmMiB = compiledBudgetMiB('causal-lm', config, env);
    const dpoMiB = compiledBudgetMiB('dpo', config, env);
    const ratio = dpoMiB / causalLmMiB;
    results.push({ model, causalLmMiB, dpoMiB, ratio });
    if (!values.json)
      console.log(`${model}: causal-lm ${causalLmMiB} MiB, dpo ${dpoMiB} MiB, ratio ${ratio.toFixed(3)}`);
  }
  if (values.json)
    console.log(JSON.stringify({ bench: 'dpo-memory', settings: values, machine: await machineWith('cpu'), results }));
}

/** The planner compiles its smallest plan only if the estimate is at most 1.25 times the budget. */
function compiledBudgetMiB(builtin: string, config: object, env: NodeJS.ProcessEnv): number {
  const estimated = refusalOf(builtin, config, 1024, env);
  const compiled = refusalOf(builtin, config, Math.ceil(estimated.smallestMiB / 1.24), env);
  if (compiled.isEstimate) throw new Error(`the plan of ${builtin} was not compiled`);
  return compiled.smallestMiB;
}

/** Asks `hayate plan` for a budget that is too small. Its refusal names the smallest budget that fits. */
function refusalOf(builtin: string, config: object, budgetMiB: number, env: NodeJS.ProcessEnv) {
  using directory = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-dpo-memory-'));
  const manifest = path.join(directory.path, 'job.yaml');
  const lora = { rank: 16, targetModules: 'all-linear' };
  const parameters = { model: directory.path, data: '/absent.jsonl', sequenceLength: 8192, lora };
  const spec = {
    workers: { replicas: 1, resourceName: 'nvidia.com/gpu' },
    training: { program: { builtin }, parameters, precision: 'BFloat16', globalBatchSize: 1, steps: 100 },
    memory: { budget: `${budgetMiB}Mi` },
  };
  writeFileSync(path.join(directory.path, 'config.json'), JSON.stringify(config));
  writeFileSync(
    manifest,
    JSON.stringify({ apiVersion: 'hayate.dev/v1alpha1', kind: 'TrainingJob', metadata: { name: 'job' }, spec }),
  );
  const cli = path.resolve(import.meta.dirname, '../../deploy/cli/hayate.js');
  const { stdout, stderr } = spawnSync(process.execPath, [cli, 'plan', manifest, '--gpu', 'h100'], {
    env,
    encoding: 'utf8',
  });
  const answer = /the smallest feasible budget is (an estimated )?(\d+)Mi/.exec(stderr);
  if (answer === null) throw new Error(`hayate plan named no budget: ${stdout}${stderr}`);
  return { isEstimate: answer[1] !== undefined, smallestMiB: Number(answer[2]) };
}
