/**
 * `npm run bench -- nodes`: the time of an update in Hayate and in PyTorch's best configuration, on emulated nodes with
 * rate-limited links. All ranks share the first GPU, or the CPUs.
 */
import { parseArgs } from 'node:util';
import { shardingKinds } from '@hayate/crds/memory.ts';
import { type BenchDocument, integerOption, machineWith, median } from '../document.ts';
import { engineSettings, xlaGpuOptions } from '../engine-options.ts';
import { modelNamed, modelOptions, trainingOf } from '../models.ts';
import { missingForNetwork, runIsolated } from '../network.ts';
import type { Result, Settings } from './measure.ts';

const options = {
  ...modelOptions,
  ...xlaGpuOptions,
  /** NODESxRANKS:RATIO, where RATIO is the time of a float32 ring all-reduce over that of Hayate's micro-batch. */
  cases: { type: 'string', default: '4x1:1' },
  /** The rate of the links in Gbit/s, instead of that from RATIO. Hayate's time alone is then not measured. */
  gigabits: { type: 'string', default: '' },
  /** Further runs of Hayate: fifo, or a value of memory.sharding. */
  variants: { type: 'string', default: '' },
  sharding: { type: 'string', default: 'Auto' },
  /** Of both sides: float32 or bfloat16. */
  gradients: { type: 'string', default: 'float32' },
  /** Of Hayate: Int8 or Int4. */
  quantization: { type: 'string', default: '' },
  /** Micro-batches per update. */
  accumulation: { type: 'string', default: '1' },
  /** The global norm to clip by, or 0. */
  clip: { type: 'string', default: '0' },
  /** Some of DDP, PowerSGD, FSDP2 and HSDP. PowerSGD is DDP with that hook, and does not count as PyTorch's best. */
  peers: { type: 'string', default: 'DDP' },
  /** Gives Hayate's communication threads a core of their own. All ranks compute on the other cores. */
  'network-core': { type: 'boolean', default: false },
  /** Each side reports the median of this many runs. Hayate's variants alternate. */
  runs: { type: 'string', default: '1' },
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
    bitsPerSecond: values.gigabits === '' ? undefined : 1e9 * integerOption('gigabits', values.gigabits, 1, 100),
    variants: listOption('variants', values.variants, ['fifo', ...shardingKinds]),
    sharding: listOption('sharding', values.sharding, ['Auto', ...shardingKinds])[0] ?? 'Auto',
    gradients: listOption('gradients', values.gradients, ['float32', 'bfloat16'])[0] ?? 'float32',
    quantization: listOption('quantization', values.quantization, ['Int8', 'Int4'])[0],
    accumulation: integerOption('accumulation', values.accumulation, 1, 1000),
    clip: Number(values.clip),
    peers: listOption('peers', values.peers, ['DDP', 'PowerSGD', 'FSDP2', 'HSDP']),
    runs: integerOption('runs', values.runs, 1, 100),
    bucketsMiB: values['ddp-buckets-mib'].split(',').map((text) => integerOption('ddp-buckets-mib', text, 1, 1 << 16)),
    steps: integerOption('steps', values.steps, 1, 1000),
    python: values.python,
    hasNetworkCore: values['network-core'],
  };
  if (!(settings.clip >= 0)) throw new RangeError(`--clip ${values.clip}: expected a norm, or 0`);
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

function listOption<const T extends string>(name: string, text: string, known: readonly T[]): T[] {
  const given = text.split(',').filter(Boolean) as T[];
  if (given.every((each) => known.includes(each))) return given;
  throw new RangeError(`--${name} ${text}: expected ${known.join(', ')}`);
}

function describeRatios(ratios: readonly number[]): string {
  return `${median(ratios).toFixed(2)} (${Math.min(...ratios).toFixed(2)} to ${Math.max(...ratios).toFixed(2)})`;
}

function describe({
  nodes,
  ranksPerNode,
  bitsPerSecond,
  hayate,
  speedupsOverFifo,
  pytorch,
  timeRatio,
}: Result): string {
  const speedups = (kind: 'measured' | 'predicted') => describeRatios(speedupsOverFifo.map((each) => each[kind]));
  const ms = (seconds: number) => `${(1000 * seconds).toFixed(1)} ms`;
  return [
    `${nodes} × ${ranksPerNode} ranks, ${(bitsPerSecond / 1e9).toPrecision(3)} Gbit/s; times per update`,
    ...hayate.map(
      ({ variant, sharding, seconds, computeSeconds, predictedSeconds, bytesPerWeight }) =>
        `  Hayate, ${variant} (${sharding}): ${ms(seconds)}, predicted ${ms(predictedSeconds)}` +
        `${computeSeconds > 0 ? `, alone ${ms(computeSeconds)}` : ''}; ` +
        `a node sends ${bytesPerWeight.toFixed(2)} bytes per weight`,
    ),
    ...(speedupsOverFifo.length === 0
      ? []
      : [`  speedup over FIFO order: ${speedups('measured')}, predicted ${speedups('predicted')}`]),
    ...(hayate.length > 1 && hayate[0]!.variant === 'Auto'
      ? [
          `  ratio of Auto to the fastest: ${(hayate[0]!.seconds / Math.min(...hayate.map(({ seconds }) => seconds))).toFixed(2)}`,
        ]
      : []),
    ...pytorch.map(
      ({ strategy, precision, bucketMiB, seconds }) =>
        `  PyTorch, ${strategy} in ${precision}${bucketMiB ? `, ${bucketMiB} MiB` : ''}: ${ms(seconds)}`,
    ),
    ...(timeRatio === undefined ? [] : [`  ratio to PyTorch's best: ${timeRatio.toFixed(2)}`]),
  ].join('\n');
}
