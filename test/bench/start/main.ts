/**
 * `npm run bench -- start [--only PART] [--checkout DIR] [--directory DIR] [--json]`: the phases of a job's first start
 * and of the replacement of a pod. Each pod has its own empty caches. `--checkout` measures another version of Hayate,
 * and `--directory` keeps the models and the executables for later runs. Needs Linux, XLA for CPUs, the Hub, and 12 GiB
 * of memory.
 */
import {
  copyFileSync,
  existsSync,
  mkdirSync,
  mkdtempDisposableSync,
  readFileSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { parseArgs } from 'node:util';
import { crc32 } from 'node:zlib';
import { openModelFiles } from '../../../worker/models/hugging-face/model-source.ts';
import { writeLlama } from '../../../worker/models/hugging-face/testing/write-llama.ts';
import { integerOption, median, thisMachine } from '../document.ts';
import { type JobOptions, LocalJob } from './job.ts';

const root = path.resolve(import.meta.dirname, '../../..');
const hubModel = 'HuggingFaceTB/SmolLM2-135M-Instruct';

type Setup = Pick<JobOptions, 'checkout' | 'directory'> & { repeats: number };

const parts: Record<string, (setup: Setup) => Promise<object>> = {
  loading: measureLoading,
  lora: (setup) => measureReplacements(setup, 'Hybrid', { lora: {} }),
  full: (setup) => measureReplacements(setup, 'Optimizer', {}),
};

/** `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({
    args: argv,
    options: {
      only: { type: 'string' },
      checkout: { type: 'string', default: root },
      directory: { type: 'string' },
      repeats: { type: 'string', default: '3' },
      json: { type: 'boolean', default: false },
    },
  });
  const selected = Object.entries(parts).filter(([name]) => (values.only ?? name) === name);
  if (selected.length === 0) throw new RangeError(`--only ${values.only}: expected ${Object.keys(parts).join(' or ')}`);
  using temporary = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-start-'));
  const directory = path.resolve(values.directory ?? temporary.path);
  mkdirSync(directory, { recursive: true });
  const setup = {
    checkout: path.resolve(values.checkout),
    directory,
    repeats: integerOption('repeats', values.repeats, 1, 9),
  };
  const results = await Array.fromAsync(selected, async ([part, measure]) => ({ part, ...(await measure(setup)) }));
  const document = { bench: 'start', settings: values, machine: thisMachine(), results };
  console.log(values.json ? JSON.stringify(document) : JSON.stringify(results, null, 2));
}

/** Writes `count` chats of about 400 tokens each, and returns the path of their file. */
function writeChats(directory: string, count: number): string {
  const words = readFileSync(path.join(root, 'LICENSE'), 'utf8').match(/[a-z]+/g)!;
  let drawn = 0;
  const text = (length: number) => Array.from({ length }, () => words[crc32(String(drawn++)) % words.length]).join(' ');
  const chat = () => [
    { role: 'user', content: text(10) },
    { role: 'assistant', content: text(300) },
  ];
  const file = path.join(directory, `chats-${count}.jsonl`);
  writeFileSync(file, Array.from({ length: count }, () => `${JSON.stringify({ messages: chat() })}\n`).join(''));
  return file;
}

const shortRows = { sequenceLength: 64, packing: false, validationSplit: 0 };

/** Three pods train the model. One that is not rank 0 is killed after a checkpoint, and then rank 0. */
async function measureReplacements(setup: Setup, sharding: string, method: object) {
  const parameters = { model: hubModel, data: writeChats(setup.directory, 20_000), ...shortRows, ...method };
  await using job = new LocalJob({
    ...setup,
    workers: { replicas: 3 },
    // Only a job's first restart is immediate by default, and the second kill should cost the same as the first.
    spec: { memory: { sharding }, checkpoint: { everySteps: 4 }, failurePolicy: { backoff: { initialSeconds: 0 } } },
    training: { parameters, globalBatchSize: 3, steps: 1000 },
  });
  const [firstStart] = await job.started(1);
  console.error({ firstStart });
  const replacements = [];
  for (const [at, rank] of [1, 0].entries()) {
    await job.saved();
    const tokenizingLines = job.tokenizingLines;
    const killedMs = performance.now();
    job.kill(rank);
    const phases = (await job.started(at + 2))[rank];
    const secondsToNextStep = Math.round((performance.now() - killedMs) / 100) / 10;
    replacements.push({ rank, secondsToNextStep, hasTokenized: job.tokenizingLines > tokenizingLines, phases });
    console.error(replacements.at(-1));
  }
  return { firstStart, replacements };
}

/** The seconds in which the ranks of a LoRA job load their frozen weights, after any download. */
async function measureLoading(setup: Setup) {
  const wide = await writeWideModel(setup.directory);
  const cases = {
    oneRank: { model: wide, replicas: 1, sharding: 'None' },
    twoRanksInOnePod: { model: wide, replicas: 1, processesPerWorker: 2, sharding: 'Full' },
    twoPods: { model: wide, replicas: 2, sharding: 'Full' },
    hubOneRank: { model: hubModel, replicas: 1, sharding: 'None' },
    hubThreePods: { model: hubModel, replicas: 3, sharding: 'Hybrid' },
  };
  const data = writeChats(setup.directory, 6);
  const seconds = new Map(Object.keys(cases).map((name) => [name, [] as number[]]));
  // The cases take turns, so that other load affects them equally.
  for (let repeat = 0; repeat < setup.repeats; repeat++) {
    for (const [name, { model, sharding, ...workers }] of Object.entries(cases)) {
      const parameters = { model, data, ...shortRows, lora: {} };
      const precision = model === wide ? 'BFloat16' : 'Float32';
      const globalBatchSize = workers.replicas * ('processesPerWorker' in workers ? workers.processesPerWorker : 1);
      const training = { parameters, precision, globalBatchSize, steps: 1 };
      await using job = new LocalJob({ ...setup, workers, spec: { memory: { sharding } }, training });
      // All ranks end this phase together. A rank that begins it early also counts its wait for the others.
      seconds.get(name)!.push(Math.min(...(await job.started(1)).map((phases) => phases['loading'] ?? 0)));
      console.error(name, seconds.get(name));
    }
  }
  const medians = Object.fromEntries(Array.from(seconds, ([name, each]) => [name, median(each)]));
  return { wideBytes: statSync(path.join(wide, 'model.safetensors')).size, seconds: medians };
}

/** Eight layers of width 2,048 in bfloat16, with the tokenizer of the model on the Hub. */
async function writeWideModel(directory: string): Promise<string> {
  const folder = path.join(directory, 'wide');
  if (existsSync(folder)) return folder;
  writeLlama(folder, 2048, 8, 'BF16', 49_152);
  const names = ['tokenizer.json', 'tokenizer_config.json'];
  const paths = await (await openModelFiles(hubModel)).fetch(names);
  for (const [at, name] of names.entries()) copyFileSync(paths[at]!, path.join(folder, name));
  return folder;
}
