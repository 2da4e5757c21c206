/**
 * `npm run bench -- order`: the steps after the trial of both orders, beside the steps of each stated order. Two ranks
 * train a model of AlexNet's shape on emulated GPUs, which wait instead of computing.
 */
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { parseArgs } from 'node:util';
import { type EmulatorSettings, emulatedGpu } from '../../worker/engine/xla/testing/emulated-gpu/emulator.ts';
import { type BenchDocument, integerOption, median, thisMachine } from './document.ts';
import { modelNamed, trainingOf } from './models.ts';
import { type DistributedOptions, trainDistributed } from './train/distributed.ts';
import { summarizeRanks } from './train/distributed-summary.ts';

const options = {
  /** Each variant runs this often. The variants run at the same time, since they mostly wait. */
  runs: { type: 'string', default: '3' },
  /** The steps that are timed after the trial. */
  steps: { type: 'string', default: '30' },
  json: { type: 'boolean', default: false },
} as const;

/** Slow enough that the delays of a busy host hardly count. */
const gpu: EmulatorSettings = {
  computes: 0,
  executionMs: 14,
  autotuningMs: 0,
  bytesPerSecond: 8e6,
  maxTransferMs: 1000,
};

const links: Readonly<Record<string, EmulatorSettings>> = {
  'equal speed at all sizes': {},
  // The largest bucket has a little more than 4 MiB, so only its parts take the ring.
  'split buckets are slower': { ringBelowBytes: 4 << 20 },
};

const variants = {
  Priority: { order: 'Priority' },
  FIFO: { order: 'FIFO' },
  unset: { hasTrial: true },
} as const;

/** The trial decides before step 54, and the recording that it has put off ends with step 57. */
const warmupSteps = 60;

type Run = Awaited<ReturnType<typeof measure>>;
type Result = { link: string } & Record<keyof typeof variants, Run[]>;

/** `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({ args: argv, options });
  const runs = integerOption('runs', values.runs, 1, 100);
  const steps = integerOption('steps', values.steps, 1, 1000);
  const model = modelNamed(path.join(import.meta.dirname, 'programs/late-weights.ts'));
  const { rawParameters, parameters, batchSize, seed } = await trainingOf(model, { batch: '5' });
  const training: DistributedOptions = {
    source: model.source,
    rawParameters,
    parameters,
    batchSize,
    seed,
    engine: 'xla',
    device: 'gpu',
    precision: 'float32',
    worldSize: 2,
    channels: 1,
    steps,
    warmupSteps,
    isBatchResident: true,
    isGpuShared: true,
  };
  const results: Result[] = [];
  for (const [link, settings] of Object.entries(links)) {
    const result: Result = { link, Priority: [], FIFO: [], unset: [] };
    for (let round = 0; round < runs; round++) {
      const names = Object.keys(variants) as (keyof typeof variants)[];
      const measured = await Promise.all(names.map((name) => measure({ ...training, ...variants[name] }, settings)));
      for (const [at, name] of names.entries()) result[name].push(measured[at]!);
      console.error(JSON.stringify({ link, names, measured }));
    }
    results.push(result);
  }
  const document: BenchDocument<Result> = {
    bench: 'order',
    settings: values,
    machine: thisMachine(),
    repeats: runs,
    results,
  };
  console.log(values.json ? JSON.stringify(document) : results.map(describe).join('\n'));
}

async function measure(training: DistributedOptions, link: EmulatorSettings) {
  const directory = await mkdtemp(path.join(tmpdir(), 'hayate-order-'));
  try {
    const env = { ...process.env, ...(await emulatedGpu(directory, { ...gpu, ...link })) };
    const trained = await trainDistributed(training, env);
    return { seconds: summarizeRanks(trained, training).windowSeconds, trial: trained.ranks[0]!.trial };
  } finally {
    await rm(directory, { recursive: true, force: true });
  }
}

function describe({ link, Priority, FIFO, unset }: Result): string {
  const msOf = (runs: readonly Run[]) => 1000 * median(runs.map(({ seconds }) => seconds));
  const ratio = msOf(unset) / Math.min(msOf(Priority), msOf(FIFO));
  return [
    `${link}; median times per step`,
    `  Priority: ${msOf(Priority).toFixed(1)} ms, FIFO: ${msOf(FIFO).toFixed(1)} ms, after the trial: ${msOf(unset).toFixed(1)} ms`,
    `  ratio to the faster order: ${ratio.toFixed(3)}; the trials chose ${unset.map(({ trial }) => trial?.order).join(', ')}`,
  ].join('\n');
}
