/**
 * `npm run bench -- lora-quality`: what `quantization` costs an adapter. The same job trains on exact, FP8 and NF4
 * weights. PEFT then loads each export onto the published model, and computes its loss on text that no job has seen.
 */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtempDisposableSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { env } from 'node:process';
import { parseArgs } from 'node:util';
import { quantizations } from '../../worker/engine/quantized-matrix.ts';
import { integerOption, machineWith } from './document.ts';
import { engineSettings, xlaGpuOptions } from './engine-options.ts';

const options = {
  ...xlaGpuOptions,
  /** A name on the Hub, or the absolute path of a folder. */
  model: { type: 'string', default: 'HuggingFaceTB/SmolLM2-135M' },
  steps: { type: 'string', default: '80' },
  python: { type: 'string', default: 'python3' },
  json: { type: 'boolean', default: false },
} as const;

/** The largest share by which the loss with FP8 may exceed that of exact training. */
const maxFp8Excess = 0.005;

const root = path.resolve(import.meta.dirname, '../..');

/** `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({ args: argv, options });
  const { device, precision } = engineSettings(values);
  const { model, python } = values;
  const steps = integerOption('steps', values.steps, 1, 320);
  using directory = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-lora-quality-'));
  const cwd = directory.path;
  const execute = (program: string, args: readonly string[], stdout: 'pipe' | 2) =>
    execFileSync(program, args, { cwd, env: { ...env, HAYATE_ENGINE: 'xla' }, stdio: ['ignore', stdout, 'inherit'] });
  const hayate = (...args: string[]) =>
    execute(process.execPath, [path.join(root, 'deploy/cli/hayate.js'), ...args], 2);
  const transformers = (...args: string[]) =>
    String(execute(python, [path.join(root, 'test/bench/pytorch/lora_quality.py'), model, ...args], 'pipe'));

  transformers('data');
  const losses: Record<string, number> = { untrained: Number(transformers('loss')) };
  for (const quantization of [undefined, ...quantizations]) {
    const name = quantization ?? 'exact';
    const data = { data: './train.jsonl', validationSplit: 0, sequenceLength: 128, packing: false };
    const lora = { rank: 16, alpha: 16, targetModules: 'all-linear' };
    const spec = {
      workers: { replicas: 1, ...(device === 'gpu' && { resourceName: 'nvidia.com/gpu' }) },
      training: {
        program: { builtin: 'causal-lm' },
        parameters: { model, ...data, lora, quantization },
        precision: precision === 'bfloat16' ? 'BFloat16' : 'Float32',
        globalBatchSize: 2,
        steps,
      },
    };
    const job = { apiVersion: 'hayate.dev/v1alpha1', kind: 'TrainingJob', metadata: { name }, spec };
    writeFileSync(path.join(cwd, 'job.yaml'), JSON.stringify(job));
    hayate('run', 'job.yaml');
    hayate('export', name);
    losses[name] = Number(transformers('loss', name));
    console.error(`${name}: the adapter's loss on the published model is ${losses[name].toFixed(4)}`);
  }
  const document = { bench: 'lora-quality', settings: values, machine: await machineWith(device), results: [losses] };
  console.log(values.json ? JSON.stringify(document) : losses);
  assert.ok(losses['fp8']! <= (1 + maxFp8Excess) * losses['exact']!, 'FP8 has lost too much');
}
