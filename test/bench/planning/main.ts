/**
 * `npm run bench -- planning [--jobs NAMES] [--json]`: the CPU time and memory of `hayate plan` for large jobs, of
 * which every GPU waits for the same work at startup. It needs no GPU and no weights. The jobs that are compiled
 * download XLA's CUDA plugin.
 */
import { spawn } from 'node:child_process';
import { mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { text } from 'node:stream/consumers';
import { parseArgs } from 'node:util';
import { formatBytes } from '../../../worker/format.ts';
import { withCudaPlugin } from '../../gpu/cuda-plugin.ts';
import { machineWith } from '../document.ts';

/** chat-8b.yaml with float32 gradients, another model and other fields. */
interface Job {
  /** The settings of the published config.json that differ from the defaults of transformers. */
  config: object;
  fields: Readonly<Record<string, unknown>>;
  isCompiled: boolean;
  targetSeconds: number;
}

const qwen3 = { model_type: 'qwen3', num_key_value_heads: 8, max_position_embeddings: 40_960 };
const llama70b = {
  model_type: 'llama',
  vocab_size: 128_256,
  hidden_size: 8192,
  intermediate_size: 28_672,
  num_hidden_layers: 80,
  num_attention_heads: 64,
  num_key_value_heads: 8,
  max_position_embeddings: 131_072,
  rope_theta: 500_000,
};
const published = (name: string) =>
  JSON.parse(readFileSync(new URL(`../../gpu/${name}/config.json`, import.meta.url), 'utf8'));
const loraOnOneNode = {
  'workers.replicas': 1,
  'training.globalBatchSize': 32,
  'training.parameters.lora': { rank: 16, targetModules: 'all-linear' },
};
const longSamples = { 'training.parameters.sequenceLength': 32_768, 'training.globalBatchSize': 32 };

const jobs: Readonly<Record<string, Job>> = {
  'chat-8b': {
    config: { ...qwen3, intermediate_size: 12_288, num_hidden_layers: 36 },
    fields: {},
    isCompiled: false,
    targetSeconds: 15,
  },
  'llama-70b': {
    config: llama70b,
    fields: {
      ...longSamples,
      'workers.replicas': 1,
      'training.globalBatchSize': 8,
      'training.parameters.lora': { rank: 16, targetModules: 'all-linear' },
    },
    isCompiled: false,
    targetSeconds: 25,
  },
  'qwen3-30b-a3b-lora': {
    config: published('qwen3-30b-a3b'),
    fields: loraOnOneNode,
    isCompiled: false,
    targetSeconds: 60,
  },
  'qwen3-30b-a3b': {
    config: published('qwen3-30b-a3b'),
    fields: { 'training.globalBatchSize': 128 },
    isCompiled: false,
    targetSeconds: 60,
  },
  'glm-4.5-air-lora': { config: published('glm-4.5-air'), fields: loraOnOneNode, isCompiled: false, targetSeconds: 60 },
  'qwen3-32b': {
    config: { ...qwen3, hidden_size: 5120, intermediate_size: 25_600, num_hidden_layers: 64, num_attention_heads: 64 },
    fields: longSamples,
    isCompiled: true,
    targetSeconds: 100,
  },
  'qwen3.5-9b': { config: { model_type: 'qwen3_5_text' }, fields: longSamples, isCompiled: true, targetSeconds: 120 },
};

const root = path.resolve(import.meta.dirname, '../../..');

/** Makes a process report its own usage, which includes its threads, on file descriptor 3. */
const usageReporter = `data:text/javascript,${encodeURIComponent(`
  import { writeSync } from 'node:fs';
  import { isMainThread } from 'node:worker_threads';
  if (isMainThread) process.on('exit', () => writeSync(3, JSON.stringify(process.resourceUsage())));
`)}`;

/** `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const options = {
    jobs: { type: 'string', default: Object.keys(jobs).join() },
    json: { type: 'boolean', default: false },
  } as const;
  const { values } = parseArgs({ args: argv, options });
  const results = [];
  for (const name of values.jobs.split(',')) {
    const job = jobs[name];
    if (job === undefined) throw new RangeError(`--jobs ${name}: expected ${Object.keys(jobs).join(', ')}`);
    const result = { name, targetSeconds: job.targetSeconds, ...(await measure(job)) };
    results.push(result);
    if (values.json) continue;
    const usage = `${result.cpuSeconds.toFixed(1)} CPU s (target ${job.targetSeconds}), ${formatBytes(result.peakBytes)}`;
    console.log(`${name}: ${usage}\n${result.answer}\n`);
  }
  if (values.json)
    console.log(JSON.stringify({ bench: 'planning', settings: values, machine: await machineWith('cpu'), results }));
}

async function measure({ config, fields, isCompiled }: Job) {
  using directory = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-planning-'));
  writeFileSync(path.join(directory.path, 'config.json'), JSON.stringify(config));
  const files = { 'training.parameters.model': directory.path, 'training.parameters.data': '/absent.jsonl' };
  const overrides = Object.entries({ ...files, communication: {}, ...fields }).flatMap(([field, value]) => [
    '--set',
    `spec.${field}=${JSON.stringify(value)}`,
  ]);
  const env = isCompiled
    ? await withCudaPlugin(process.env)
    : { PATH: process.env['PATH'], XDG_CACHE_HOME: directory.path };
  const command = ['deploy/cli/hayate.js', 'plan', 'deploy/examples/gpu/chat-8b.yaml', '--gpu', 'h100', ...overrides];
  const child = spawn(process.execPath, ['--import', usageReporter, ...command], {
    cwd: root,
    env,
    stdio: ['ignore', 'pipe', 'pipe', 'pipe'],
  });
  const [output, errors, usage] = await Promise.all(
    [1, 2, 3].map((fd) => text(child.stdio[fd] as NodeJS.ReadableStream)),
  );
  // That no plan fits is an answer too.
  const answer = output!.trim() || /no plan fits.*/.exec(errors!)?.[0];
  if (answer === undefined) throw new Error(`hayate plan failed: ${errors}`);
  const { userCPUTime, systemCPUTime, maxRSS } = JSON.parse(usage!) as NodeJS.ResourceUsage;
  return { cpuSeconds: (userCPUTime + systemCPUTime) / 1e6, peakBytes: 1024 * maxRSS, answer };
}
