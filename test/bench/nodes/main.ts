/**
 * `npm run bench -- nodes`: the time that communication adds to a step, in Hayate and in PyTorch DDP, on emulated nodes
 * with rate-limited links. All ranks share the first GPU, or the CPUs.
 */
import { parseArgs } from 'node:util';
import { type BenchDocument, integerOption, machineWith } from '../document.ts';
import { engineSettings, xlaGpuOptions } from '../engine-options.ts';
import { modelNamed, modelOptions, trainingOf } from '../models.ts';
import { missingForNetwork, runIsolated } from '../network.ts';
import type { Result, Settings } from './measure.ts';

const options = {
  ...modelOptions,
  ...xlaGpuOptions,
  /** NODESxRANKS:RATIO, where RATIO is the time that the gradients need on the link divided by the compute time. */
  cases: { type: 'string', default: '4x1:1' },
  /** Further runs of Hayate for the first case: fifo, bfloat16. */
  variants: { type: 'string', default: '' },
  'ddp-buckets-mib': { type: 'string', default: '5,25,100' },
  steps: { type: 'string', default: '10' },
  python: { type: 'string', default: 'python3' },
  json: { type: 'boolean', default: false },
} as const;

/** `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({ args: argv, options });
  const model = modelNamed(values.model);
  const { rawParameters, parameters, batchSize, seed } = await trainingOf(model, values);
  const settings: Settings = {
    model: model.name,
    training: { ...engineSettings(values), source: model.source, rawParameters, parameters, batchSize, seed },
    cases: values.cases.split(',').map(parseCase),
    variants: values.variants.split(',').filter(Boolean).map(parseVariant),
    bucketsMiB: values['ddp-buckets-mib'].split(',').map((text) => integerOption('ddp-buckets-mib', text, 1, 1 << 16)),
    steps: integerOption('steps', values.steps, 1, 1000),
    python: values.python,
  };
  if (new Set(settings.cases.map(({ nodes, ranksPerNode }) => nodes * ranksPerNode)).size > 1)
    throw new RangeError('--cases: all must have the same number of ranks');
  const missing = missingForNetwork();
  if (missing.length > 0) throw new RangeError(missing.join('\n'));
  const results = await runIsolated<Result[]>(new URL('./measure.ts', import.meta.url), settings);
  const machine = await machineWith(settings.training.device);
  const document: BenchDocument<Result> = {
    bench: 'nodes',
    settings: values,
    machine,
    repeats: settings.steps,
    results,
  };
  console.log(values.json ? JSON.stringify(document) : results.map(describe).join('\n'));
}

function parseCase(text: string): Settings['cases'][number] {
  const [nodes = 0, ranksPerNode = 0, ratio = 0] = /^(\d+)x(\d+):([\d.]+)$/.exec(text)?.slice(1).map(Number) ?? [];
  if (nodes * ranksPerNode >= 2 && ratio > 0) return { nodes, ranksPerNode, ratio };
  throw new RangeError(`--cases ${text}: expected NODESxRANKS:RATIO with at least two ranks, such as 2x2:0.5`);
}

function parseVariant(text: string): Settings['variants'][number] {
  if (text === 'fifo' || text === 'bfloat16') return text;
  throw new RangeError(`--variants ${text}: expected fifo or bfloat16`);
}

function describe({ nodes, ranksPerNode, bitsPerSecond, hayate, ddp }: Result): string {
  const ms = (seconds: number) => `${(1000 * seconds).toFixed(1)} ms`;
  const added = (seconds: number, alone: number) => `${ms(alone)} + ${ms(seconds - alone)}`;
  return [
    `${nodes} × ${ranksPerNode} ranks, ${(bitsPerSecond / 1e9).toPrecision(3)} Gbit/s`,
    ...hayate.map(
      ({ variant, seconds, computeSeconds, predictedSeconds, ratio, nodeBytes }) =>
        `  Hayate, ${variant}: ${added(seconds, computeSeconds)}, predicted ${added(predictedSeconds, computeSeconds)}; ` +
        `ratio ${ratio.toFixed(2)}, ${(nodeBytes / 1e6).toFixed(0)} MB per node and step`,
    ),
    ...ddp.map(
      ({ bucketMiB, seconds, computeSeconds }) => `  DDP, ${bucketMiB} MiB: ${added(seconds, computeSeconds)}`,
    ),
  ].join('\n');
}
