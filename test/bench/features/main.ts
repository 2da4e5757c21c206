/**
 * `npm run bench -- features [--only NAME,…] [--json]`: the CPU time of each exported layer and dataset, each built-in
 * program and the CLI's commands, at a usual size and at ten times that size. It shows what grows faster than its work.
 * Every command starts with empty caches.
 */
import { mkdirSync, mkdtempDisposableSync, mkdtempSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { parseArgs } from 'node:util';
import { transformersPython } from '../../../worker/models/hugging-face/testing/python.ts';
import { thisMachine } from '../document.ts';
import { emptyCaches, hayateCommand, oneThread, timed } from '../timed.ts';
import { datasets } from './datasets-program.ts';
import { programOf, writeJob } from './job.ts';
import { exportedBlocks } from './layers-program.ts';

interface Feature {
  name: string;
  /** What is ten times as large. */
  size: string;
  /** `folder` has the files of inputs.py for `scale`. */
  training: (scale: number, folder: string) => Record<string, unknown>;
  /** The commands that are timed, one after the other. Default: only `run`. */
  commands?: readonly ('validate' | 'plan' | 'run' | 'export')[];
  /** The arguments of peers.py. The peer is compared with what the command takes beyond its time for a tiny input. */
  peer?: (folder: string) => string[];
}

const builtin = (name: string, size: string, of: (scale: number, folder: string) => object): Feature => ({
  name,
  size,
  training: (scale, folder) => ({
    program: { builtin: name.split(' ')[0] },
    globalBatchSize: 2,
    steps: 2,
    ...of(scale, folder),
  }),
});
const fineTuning = (name: string, model: string, data: string, size: string) =>
  builtin(name, size, (_, folder) => ({
    parameters: { model: `${folder}/${model}`, data: `${folder}/${data}`, validationSplit: 4 },
  }));
const dataset = (name: string, folder: string) => ({
  program: programOf('datasets'),
  parameters: { dataset: name, folder },
  globalBatchSize: 32,
});
const deepGpt = (scale: number) => ({
  parameters: { layers: 4 * scale, hiddenSize: 256, heads: 4, sequenceLength: 64, vocabularySize: 1000 },
});

const features: readonly Feature[] = [
  ...Object.keys(exportedBlocks).map((block) => ({
    name: block,
    size: '256 tokens',
    training: (scale: number) => ({
      program: programOf('layers'),
      parameters: { block, length: 256 * scale, width: 64 },
      globalBatchSize: 2,
      steps: 12,
    }),
  })),
  ...Object.keys(datasets).map((name) => ({
    name,
    size: 'an epoch of the file of inputs.py',
    training: (_: number, folder: string) => ({ ...dataset(name, folder), globalBatchSize: 256, epochs: 1 }),
  })),
  {
    name: 'reading CSV',
    size: '40,000 rows of 30 columns',
    training: (_, folder) => ({ ...dataset('csvDataset', folder), steps: 1 }),
    commands: ['validate'],
    peer: (folder) => ['csv', `${folder}/table.csv`],
  },
  {
    name: 'tokenizing',
    size: '2,000 texts of 100 words',
    training: (_, folder) => ({ ...dataset('textDataset', folder), steps: 1 }),
    commands: ['validate'],
    peer: (folder) => ['text', `${folder}/texts.jsonl`, `${folder}/llama/tokenizer.json`],
  },
  builtin('mnist', '20 steps', (scale) => ({ globalBatchSize: 32, steps: 20 * scale })),
  builtin('resnet50', '2 images of 64 pixels', (scale) => ({
    parameters: { imageSize: 64 },
    globalBatchSize: 2 * scale,
  })),
  { ...builtin('gpt2', '4 layers', deepGpt), commands: ['validate', 'plan', 'run', 'export'] },
  fineTuning('causal-lm', 'llama', 'chats.jsonl', '2,000 chats'),
  fineTuning('dpo', 'llama', 'pairs.jsonl', '2,000 pairs'),
  fineTuning('reward-model', 'llama', 'pairs.jsonl', '2,000 pairs'),
  fineTuning('text-classification', 'llama', 'texts.jsonl', '2,000 texts'),
  fineTuning('image-classification', 'vit', 'images', '1,000 images'),
  fineTuning('image-classification on Parquet', 'vit', 'images.parquet', '1,000 images'),
];

export async function run(argv: string[]): Promise<void> {
  const options = { only: { type: 'string' }, json: { type: 'boolean', default: false } } as const;
  const { values } = parseArgs({ args: argv, options });
  const names = values.only?.split(',') ?? features.map(({ name }) => name);
  const unknown = names.find((name) => !features.some((feature) => feature.name === name));
  if (unknown !== undefined)
    throw new RangeError(`--only ${unknown}: expected some of ${features.map(({ name }) => name).join(', ')}`);
  using root = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-features-'));
  const python = (script: string, ...args: string[]) => [
    transformersPython(),
    path.join(import.meta.dirname, script),
    ...args,
  ];
  const folderOf = (scale: number) => path.join(root.path, `inputs-${scale}`);
  for (const scale of [0, 1, 10]) {
    mkdirSync(folderOf(scale));
    await timed(python('inputs.py', String(scale)), folderOf(scale), oneThread);
  }

  async function secondsOf({ training, commands = ['run'] }: Feature, scale: number): Promise<number[]> {
    const directory = mkdtempSync(path.join(root.path, 'job-'));
    const manifest = writeJob(directory, training(scale, folderOf(scale)));
    return await Array.fromAsync(commands, async (command) => {
      const target = command === 'export' ? 'job' : manifest;
      const env = { ...emptyCaches(path.join(directory, `cache-${command}`)), PJRT_NPROC: '1' };
      return (await timed([...hayateCommand, command, target], directory, env)).cpuSeconds;
    });
  }

  async function againstPeer(feature: Feature, largeSeconds: number) {
    if (feature.peer === undefined) return undefined;
    const workSeconds = largeSeconds - (await secondsOf(feature, 0))[0]!;
    const { lines } = await timed(python('peers.py', ...feature.peer(folderOf(10))), root.path, oneThread);
    const peerSeconds = Number(lines.at(-1));
    return { workSeconds, peerSeconds, ratio: workSeconds / peerSeconds };
  }

  const results = [];
  for (const feature of features.filter(({ name }) => names.includes(name))) {
    const usual = await secondsOf(feature, 1);
    const large = await secondsOf(feature, 10);
    for (const [at, command] of (feature.commands ?? ['run']).entries()) {
      const { name, size } = feature;
      results.push({
        name,
        size,
        command,
        seconds: usual[at]!,
        tenfoldSeconds: large[at]!,
        ...(await againstPeer(feature, large[at]!)),
      });
      console.error(JSON.stringify(results.at(-1)));
    }
  }
  if (values.json) console.log(JSON.stringify({ bench: 'features', machine: thisMachine(), results }));
  else console.table(results);
}
