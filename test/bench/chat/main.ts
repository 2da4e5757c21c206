/**
 * `npm run bench -- chat`: a user's whole path with a Qwen3-8B of random weights, which transformers saves. It is
 * trained on chats with LoRA on all visible GPUs, merged, and loaded in transformers again. The merged model
 * must have the job's own validation loss. Needs 60 GB of disk.
 */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { cpSync, mkdirSync, mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { env } from 'node:process';
import { parseArgs } from 'node:util';
import { generator } from '../../../worker/engine/random.ts';
import { visibleGpus } from '../../../worker/inspect/gpus.ts';
import { fixture } from '../../../worker/models/hugging-face/testing/fine-tune.ts';
import { machineWith, median } from '../document.ts';
import { engineSettings, xlaGpuOptions } from '../engine-options.ts';

const options = {
  ...xlaGpuOptions,
  /** 8B or tiny. */
  size: { type: 'string', default: '8B' },
  python: { type: 'string', default: 'python3' },
  json: { type: 'boolean', default: false },
} as const;

const root = path.resolve(import.meta.dirname, '../../..');
export const tinyConfig = { num_hidden_layers: 1, hidden_size: 64, intermediate_size: 64, head_dim: 8, vocab_size: 64 };
const ids = { bos_token_id: 0, eos_token_id: 0 };
const steps = 20;
/** The merged weights are rounded to bfloat16, and transformers computes in that type. */
const maxLossDifference = 0.03;

/**
 * The answers to validate on have a word that training never shows. Their loss therefore stays far from 0, where a
 * wrong merge could hide.
 */
const validationChats = [2, 3, 5, 7].map((count) => ({
  messages: [
    { role: 'user', content: 'who '.repeat(count) },
    { role: 'assistant', content: 'aye nay '.repeat(count) },
  ],
}));

export interface Result {
  ranks: number;
  tokensPerStep: number;
  stepSeconds: number;
  /** From the command's start to its end. */
  runSeconds: number;
  exportSeconds: number;
  memory: { predictedPeakBytes: number; devicePeakBytes: number | null };
  /** On the same tokens: the job's final validation loss, and the losses of two models in transformers. */
  losses: { job: number; base: number; merged: number };
}

/** `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({ args: argv, options });
  const { device, precision } = engineSettings(values);
  if (!['8B', 'tiny'].includes(values.size)) throw new RangeError(`--size ${values.size}: expected 8B or tiny`);
  const isTiny = values.size === 'tiny';
  const [ranks, sequenceLength] = [device === 'gpu' ? (await visibleGpus(env)).length : 1, isTiny ? 128 : 2048];
  using directory = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-chat-'));
  const cwd = directory.path;
  writeInputs(cwd, isTiny ? tinyConfig : {}, sequenceLength);
  writeFileSync(path.join(cwd, 'validation.jsonl'), validationChats.map((chat) => JSON.stringify(chat)).join('\n'));

  const script = path.join(root, 'test/bench/pytorch/chat_model.py');
  const lossAfter = async (command: string, folder: string) => {
    const args = [script, device === 'gpu' ? 'cuda' : 'cpu', command, folder, 'validation.jsonl'];
    return Number((await timed(cwd, values.python, args)).lines.at(-1));
  };
  const hayate = (...args: string[]) =>
    timed(cwd, process.execPath, [path.join(root, 'deploy/cli/hayate.js'), ...args]);
  const base = await lossAfter('create', 'model');

  const parameters = { model: './model', data: './chats.jsonl', sequenceLength, prompts: [] };
  const spec = {
    workers: { replicas: 1, processesPerWorker: ranks, ...(device === 'gpu' && { resourceName: 'nvidia.com/gpu' }) },
    memory: { sharding: ranks > 1 ? 'Full' : 'Auto' },
    training: {
      program: { builtin: 'causal-lm' },
      parameters: {
        ...parameters,
        validationData: './validation.jsonl',
        lora: { rank: 16, targetModules: 'all-linear' },
        learningRate: isTiny ? 0.02 : 5e-4,
      },
      precision: precision === 'bfloat16' ? 'BFloat16' : 'Float32',
      globalBatchSize: 2 * ranks,
      steps,
    },
  };
  const job = { apiVersion: 'hayate.dev/v1alpha1', kind: 'TrainingJob', metadata: { name: 'chat' }, spec };
  writeFileSync(path.join(cwd, 'job.yaml'), JSON.stringify(job));
  const training = await hayate('run', 'job.yaml', '--json');
  const events = training.lines.map((line) => JSON.parse(line));
  const { seconds: exportSeconds } = await hayate('export', 'chat', '--merge');
  const result: Result = {
    ranks,
    tokensPerStep: 2 * ranks * sequenceLength,
    stepSeconds: median(events.flatMap(({ stepSeconds }) => stepSeconds ?? [])),
    runSeconds: training.seconds,
    exportSeconds,
    memory: events.at(-1).memory,
    losses: { base, merged: await lossAfter('loss', 'chat'), job: events.at(-1).validation.metrics.loss },
  };
  const { merged, job: ofJob } = result.losses;
  const losses = JSON.stringify(result.losses);
  assert.ok(
    Math.abs(merged / ofJob - 1) < maxLossDifference,
    `the merged model does not have the job's loss: ${losses}`,
  );
  assert.ok(
    Math.abs(base / ofJob - 1) > 3 * maxLossDifference,
    `the base model would pass as the merged one: ${losses}`,
  );
  const document = { bench: 'chat', settings: values, machine: await machineWith(device), results: [result] };
  console.log(values.json ? JSON.stringify(document) : result);
}

/** Writes chats.jsonl, and a folder `model` without weights. The tokens are characters. */
export function writeInputs(directory: string, changes: object, sequenceLength: number): void {
  const model = path.join(directory, 'model');
  mkdirSync(model);
  const config = JSON.parse(readFileSync(path.join(root, 'test/gpu/qwen3-8b/config.json'), 'utf8'));
  writeFileSync(path.join(model, 'config.json'), JSON.stringify({ ...config, ...ids, ...changes }));
  cpSync(fixture('llama3/tokenizer.json'), path.join(model, 'tokenizer.json'));
  writeFileSync(path.join(model, 'tokenizer_config.json'), JSON.stringify({ eos_token: '<eos>' }));
  writeFileSync(path.join(model, 'chat_template.jinja'), '{% for m in messages %}{{ m.content }}.{% endfor %}');
  const random = generator(1);
  const turn = (role: string, word: string) => ({
    role,
    content: word.repeat(1 + (sequenceLength / 16) * (0.5 + random())),
  });
  const chats = Array.from({ length: 160 }, () => ({ messages: [turn('user', 'who '), turn('assistant', 'aye ')] }));
  writeFileSync(path.join(directory, 'chats.jsonl'), chats.map((chat) => JSON.stringify(chat)).join('\n'));
}

/** Runs a command, and shows its output as progress. */
async function timed(cwd: string, program: string, args: readonly string[]) {
  const startedMs = performance.now();
  const child = spawn(program, args, {
    cwd,
    env: { ...env, HAYATE_ENGINE: 'xla' },
    stdio: ['ignore', 'pipe', 'inherit'],
  });
  let output = '';
  child.stdout.on('data', (text) => (output += text)).pipe(process.stderr);
  const [code] = await once(child, 'close');
  const seconds = (performance.now() - startedMs) / 1000;
  const command = [path.basename(args[0]!), ...args.slice(1, 3)].join(' ');
  assert.equal(code, 0, `${command} failed`);
  console.error(`${command} took ${seconds.toFixed(0)} s`);
  return { lines: output.trim().split('\n'), seconds };
}
