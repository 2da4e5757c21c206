/** `npm run bench -- loss --tokens FILE`: trains GPT-2 in Hayate and in PyTorch from the same weights and batches. */

import { execFile } from 'node:child_process';
import { mkdtemp, readFile, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { fileURLToPath } from 'node:url';
import { parseArgs, promisify } from 'node:util';
import { buildTraining, type CompiledTraining } from '../../../worker/compile/build.ts';
import { initialState } from '../../../worker/compile/testing/initial-state.ts';
import { generator } from '../../../worker/engine/random.ts';
import type { Batch, TrainingProgram } from '../../../worker/program/define.ts';
import { integerOption, machineWith } from '../document.ts';
import { engineSettings, openBenchEngine, xlaGpuOptions } from '../engine-options.ts';
import { modelNamed, modelOptions, trainingOf } from '../models.ts';
import { openBenchStore } from '../train/compilation.ts';
import { trainSingleRank } from '../train/single-rank.ts';

const options = {
  ...xlaGpuOptions,
  batch: modelOptions.batch,
  parameters: modelOptions.parameters,
  tokens: { type: 'string' },
  steps: { type: 'string', default: '500' },
  python: { type: 'string', default: 'python3' },
  json: { type: 'boolean', default: false },
} as const;

const peakLearningRate = 3e-4;

/** What loss_parity.py needs to repeat the run. */
interface Steps {
  /** For each step, the index of the first token of each sequence. */
  starts: number[][];
  learningRates: number[];
}

/** `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({ args: argv, options });
  if (values.tokens === undefined) throw new RangeError('--tokens is required: pass a file of uint16 GPT-2 token ids');
  const settings = engineSettings(values);
  const steps = integerOption('steps', values.steps, 10, 100_000);
  const request = await trainingOf(modelNamed('gpt2'), values);
  const { sequenceLength } = request.parameters as { sequenceLength: number };
  const tokens = new Uint16Array(new Uint8Array(await readFile(values.tokens)).buffer);
  if (tokens.length <= sequenceLength) throw new RangeError(`--tokens ${values.tokens} is shorter than one sequence`);
  const planned = planSteps(steps, request.batchSize, tokens.length - sequenceLength, generator(request.seed));
  const program: TrainingProgram = {
    ...request.program,
    optimizer: (parameters) => ({
      ...request.program.optimizer(parameters),
      learningRate: (step) => planned.learningRates[step] ?? 0,
    }),
    data: () => batchesOf(tokens, sequenceLength, planned),
  };
  const engine = await openBenchEngine('xla', settings);
  const compilation = { store: openBenchStore() };
  const training = await buildTraining({ ...request, program, engine, compilation, recycling: true, singleRank: true });

  const directory = await mkdtemp(path.join(tmpdir(), 'hayate-loss-'));
  try {
    const weights = await writeWeights(training, path.join(directory, 'weights.bin'));
    const manifest = { ...settings, ...planned, parameters: request.parameters, tokens: values.tokens, weights };
    await writeFile(path.join(directory, 'run.json'), JSON.stringify(manifest));
    const script = fileURLToPath(new URL('./loss_parity.py', import.meta.url));
    const [{ stdout }, { losses: hayate }] = await Promise.all([
      promisify(execFile)(values.python, [script, directory], { maxBuffer: Infinity }),
      // It adds one untimed step at each end.
      trainSingleRank(training, steps - 2, 1),
    ]);
    const pytorch = JSON.parse(stdout.trim().split('\n').at(-1) ?? '') as number[];
    printLosses(hayate, pytorch);
    if (!values.json) return;
    const machine = await machineWith(settings.device);
    console.log(
      JSON.stringify({ bench: 'loss', settings: values, machine, repeats: 1, results: [{ hayate, pytorch }] }),
    );
  } finally {
    await rm(directory, { recursive: true });
  }
}

/** Sequences at random offsets, and a cosine schedule that warms up for a tenth of the steps. */
function planSteps(steps: number, batchSize: number, offsets: number, random: () => number): Steps {
  const indices = Array.from({ length: steps }, (_, step) => step);
  const factor = (step: number) =>
    Math.min(1, (10 * (step + 1)) / steps) * (0.55 + 0.45 * Math.cos((Math.PI * step) / steps));
  return {
    starts: indices.map(() => Array.from({ length: batchSize }, () => Math.floor(random() * offsets))),
    learningRates: indices.map((step) => peakLearningRate * factor(step)),
  };
}

function* batchesOf(tokens: Uint16Array, length: number, { starts }: Steps): Generator<Batch> {
  const read = (offsets: number[], shift: number) =>
    Int32Array.from(offsets.flatMap((offset) => [...tokens.subarray(offset + shift, offset + shift + length)]));
  // Endless, because training reads ahead.
  for (;;) for (const offsets of starts) yield { x: read(offsets, 0), y: read(offsets, 1) };
}

/** Concatenates the initial weights, and returns their names and shapes. */
async function writeWeights(training: CompiledTraining, file: string) {
  const names = new Set(training.captured.variables.map(({ name }) => name));
  const weights = initialState(training).tensors.filter(({ name }) => names.has(name));
  await writeFile(
    file,
    weights.map(({ data }) => Buffer.from(data.buffer, data.byteOffset, data.byteLength)),
  );
  return weights.map(({ name, shape }) => ({ name, shape }));
}

/** Prints the first loss, and the mean of each tenth of the steps. */
function printLosses(hayate: readonly number[], pytorch: readonly number[]): void {
  const ends = Array.from({ length: 10 }, (_, tenth) => Math.round(((tenth + 1) * hayate.length) / 10));
  for (const [start = 0, end = 1] of [[], ...ends.map((each, at) => [ends[at - 1], each])]) {
    const mean = (losses: readonly number[]) => losses.slice(start, end).reduce((a, b) => a + b) / (end - start);
    const [ours, theirs] = [mean(hayate), mean(pytorch)];
    const difference = `${(100 * (ours / theirs - 1)).toFixed(4)} %`;
    console.log(`steps ${start + 1} to ${end}: Hayate ${ours.toFixed(5)}, PyTorch ${theirs.toFixed(5)}, ${difference}`);
  }
}
