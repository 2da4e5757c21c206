/** `npm run bench -- train`: measures step time in one or more processes, in Hayate or in stock TensorFlow.js. */
import { availableParallelism } from 'node:os';
import { parseArgs } from 'node:util';
import { defaultChannels } from '../../../worker/communication/channels.ts';
import { maxRecomputationLevel } from '../../../worker/compile/recomputation/select.ts';
import { type BenchDocument, bytesOption, integerOption, machineWith } from '../document.ts';
import { engineOptions, engineSettings } from '../engine-options.ts';
import { modelNamed, modelOptions, trainingOf } from '../models.ts';
import { pause } from '../paused-process.ts';
import { describeWork, profileLines } from '../profile.ts';
import { runDistributed } from './distributed-report.ts';
import { type EngineChoice, measure, type PlannerChoices, summaryOf, type TrainOptions } from './train-measure.ts';

const engines: readonly EngineChoice[] = ['wasm', 'xla', 'stock'];

interface Result extends ReturnType<typeof summaryOf> {
  model: string;
  batch: number;
  /** Image height and width; null if the model has a fixed input size. */
  imageSize: number | null;
  worldSize: number;
  engine: EngineChoice;
  device: TrainOptions['device'];
  precision: TrainOptions['precision'];
  residentBatch: boolean;
  optimizer: string;
  /** Peak resident set size. */
  processPeakBytes: number;
}

const commandLine = {
  ...modelOptions,
  ...engineOptions,
  engine: { type: 'string' },
  steps: { type: 'string', default: '10' },
  'warm-up': { type: 'string' },
  'resident-batch': { type: 'boolean', default: false },
  'forward-segments': { type: 'string' },
  'memory-budget': { type: 'string' },
  recomputation: { type: 'string' },
  'loss-chunks': { type: 'string' },
  'micro-batch-size': { type: 'string' },
  profile: { type: 'boolean', default: false },
  pause: { type: 'boolean', default: false },
  'world-size': { type: 'string', default: '1' },
  'share-gpu': { type: 'boolean', default: false },
  'gradient-precision': { type: 'string' },
  channels: { type: 'string' },
  json: { type: 'boolean', default: false },
} as const;

type Values = ReturnType<typeof parseArgs<{ options: typeof commandLine }>>['values'];

/** `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({ args: argv, options: commandLine });
  const model = modelNamed(values.model);
  const settings = engineSettings(values);
  const engine = engineChoice(values.engine ?? (settings.device === 'gpu' ? 'xla' : 'wasm'));
  checkSupported(engine, values);
  const { 'gradient-precision': gradientPrecision = 'float32', json } = values;
  if (gradientPrecision !== 'float32' && gradientPrecision !== 'bfloat16')
    throw new RangeError(`--gradient-precision ${gradientPrecision}: expected float32 or bfloat16`);
  const defaultWarmUp = engine === 'stock' ? '1' : settings.device === 'gpu' ? '10' : '2';
  const options: TrainOptions = {
    ...(await trainingOf(model, values)),
    ...settings,
    engine,
    steps: integerOption('steps', values.steps, 1, 100_000),
    warmupSteps: integerOption('warm-up', values['warm-up'] ?? defaultWarmUp, 1, 1000),
    isBatchResident: values['resident-batch'],
    isProfiling: values.profile,
    ...plannerOptions(values),
    pause: values.pause ? pause : undefined,
  };
  const worldSize = integerOption('world-size', values['world-size'], 1, 64);
  const channels = integerOption('channels', values.channels ?? String(defaultChannels(availableParallelism())), 1, 16);
  const isGpuShared = values['share-gpu'];
  if (isGpuShared && (worldSize === 1 || settings.device === 'cpu')) {
    throw new RangeError('--share-gpu is for several ranks on one GPU; add --device gpu --world-size 2');
  }
  for (const name of ['channels', 'gradient-precision'] as const) {
    if (worldSize === 1 && values[name] !== undefined)
      throw new RangeError(`--${name} is for the all-reduce; add --world-size 2`);
  }
  if (worldSize > 1)
    return runDistributed(model, options, { worldSize, channels, isGpuShared, gradientPrecision, json });
  const measured = await measure(options);
  const result: Result = {
    model: model.name,
    batch: options.batchSize,
    imageSize: (options.parameters as { imageSize?: number }).imageSize ?? null,
    worldSize: 1,
    engine,
    ...settings,
    residentBatch: options.isBatchResident,
    optimizer: options.program.optimizer(options.parameters).kind,
    ...summaryOf(measured, options.batchSize),
    processPeakBytes: 1024 * process.resourceUsage().maxRSS,
  };
  if (json) console.log(JSON.stringify(await documentOf(result, options)));
  else printResult(result, options.steps);
}

/** The options besides --memory-budget fix a choice of the planner. */
function plannerOptions(values: Values): PlannerChoices {
  const integer = (
    name: 'forward-segments' | 'recomputation' | 'loss-chunks' | 'micro-batch-size',
    min = 1,
    max = 1000,
  ) => {
    const text = values[name];
    return text === undefined ? undefined : integerOption(name, text, min, max);
  };
  const budget = values['memory-budget'];
  return {
    budgetBytes: budget === undefined ? undefined : bytesOption('memory-budget', budget),
    fixed: {
      forwardSegments: integer('forward-segments'),
      recomputation: integer('recomputation', 0, maxRecomputationLevel),
      lossChunks: integer('loss-chunks'),
    },
    microBatchSize: integer('micro-batch-size'),
  };
}

function checkSupported(engine: EngineChoice, values: Values): void {
  if (values.device === 'gpu' && engine !== 'xla')
    throw new RangeError(`--engine ${engine} computes on the CPU; use --engine xla`);
  if (engine !== 'xla' && [values.precision, values['gradient-precision']].includes('bfloat16'))
    throw new RangeError(`--engine ${engine} does not support bfloat16; use --engine xla`);
  if (values['forward-segments'] !== undefined && (engine !== 'xla' || values['world-size'] !== '1'))
    throw new RangeError('--forward-segments is for one process with --engine xla');
  if (engine === 'stock' && (values['resident-batch'] || values['warm-up'] !== undefined)) {
    throw new RangeError(
      '--engine stock loads a new batch every step and warms up for one step; omit --resident-batch and --warm-up',
    );
  }
  if (engine !== 'stock') return;
  if (values.profile) throw new RangeError(`--engine ${engine} does not support profiling; omit --profile`);
  const unsupported = (['memory-budget', 'recomputation', 'loss-chunks', 'micro-batch-size', 'pause'] as const)
    .filter((name) => values[name])
    .map((name) => `--${name}`);
  if (unsupported.length > 0)
    throw new RangeError(`--engine ${engine} does not support ${unsupported.join(', ')}; use wasm or xla`);
}

function engineChoice(text: string): EngineChoice {
  const choice = engines.find((name) => name === text);
  if (choice === undefined) throw new RangeError(`--engine ${text}: expected one of ${engines.join(', ')}`);
  return choice;
}

async function documentOf(result: Result, options: TrainOptions): Promise<BenchDocument<Result>> {
  const { model, batch, engine, device, precision, residentBatch } = result;
  const { parameters, seed, warmupSteps, steps } = options;
  return {
    bench: 'train',
    settings: { model, batch, engine, device, precision, residentBatch, parameters, seed, warmupSteps },
    machine: await machineWith(device),
    repeats: steps,
    results: [result],
  };
}

function printResult(result: Result, steps: number): void {
  const { model, batch, optimizer, engine, device, precision, stepSeconds, windowSeconds, samplesPerSecond } = result;
  const mib = (bytes: number | null) => (bytes === null ? 'not' : `${(bytes / 2 ** 20).toFixed(1)} MiB`);
  const ms = (seconds: number) => `${(1000 * seconds).toPrecision(4)} ms`;
  const { allocatorReservedBytes: reserved } = result;
  const reservedText = reserved === null ? '' : ` (${mib(reserved)} reserved)`;
  console.log(`
${model}, batch ${batch}, ${optimizer}, engine ${engine} on the ${device} in ${precision}, median of ${steps} steps in one process
  step     ${ms(stepSeconds)}, of which ${ms(result.exposedCommunicationSeconds)} exposed communication; ${ms(windowSeconds)} per step on average
  samples  ${samplesPerSecond.toPrecision(4)} per second
  memory   ${mib(result.predictedPeakBytes)} predicted, ${mib(result.measuredPeakBytes)} measured, ${mib(result.allocatorPeakBytes)} by the allocator${reservedText}`);
  if (result.compilation !== undefined) {
    const { seconds, executables, cached } = result.compilation;
    const firstStep = `first step ${result.firstStepSeconds?.toFixed(1)} s`;
    console.log(`  compile  ${seconds.toFixed(1)} s for ${executables} executables, ${cached} cached; ${firstStep}`);
  }
  if (result.workSeconds) console.log(`  parts    ${describeWork(result.workSeconds)}`);
  if (result.losses) console.log(`  loss     ${result.losses[0]?.toFixed(4)} → ${result.losses.at(-1)?.toFixed(4)}`);
  for (const note of result.notes ?? []) console.log(`  note     ${note}`);
  if (result.profile !== undefined) for (const line of profileLines(result.profile)) console.log(line);
}
