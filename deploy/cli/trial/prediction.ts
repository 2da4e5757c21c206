import {
  layoutFor,
  nodeBytes,
  outputBytes,
  parameterCount,
  peakBytes,
  planTraining,
} from '@hayate/worker/compile/build.ts';
import { wantedBy } from '@hayate/worker/data/batch.ts';
import { queueSize } from '@hayate/worker/data/queue.ts';
import type { Engine, EngineName, EngineSettings } from '@hayate/worker/engine/engine.ts';
import { formatBytes, formatPercent } from '@hayate/worker/format.ts';
import { stockPeakBytes } from '@hayate/worker/graph/stock/stock.ts';
import { describeEvent } from '@hayate/worker/memory/explain.ts';
import { plannedReuse } from '@hayate/worker/memory/planned-reuse.ts';
import { count } from '../format.ts';
import { scalingEvents, scalingLines } from '../scaling/lines.ts';
import type { Scaling } from '../scaling/predict.ts';

/** Predicted memory of one rank, in bytes, and where it would compute. */
export interface Prediction {
  name: string;
  namespace: string;
  workers: number;
  /** Processes of all workers. */
  ranks: number;
  batchSize: number;
  globalBatchSize: number;
  /** Set if the job has training.epochs and its data is on this machine. */
  duration?: { epochs: number; steps: number };
  settings: EngineSettings;
  /** The workers' engine; undefined where it is not on this machine and bytes were counted from shapes. */
  engine: EngineName | undefined;
  parameters: number;
  layers: number;
  /** At the peak, without `workspaceBytes`. */
  peakBytes: number;
  /** The part of the peak that is always in use: weights, optimizer state, constants, and receive buffers of GPUs. */
  baseBytes: number;
  /** What runs at the peak, in words. */
  peakAt: string;
  workspaceBytes: number;
  /** Of main memory, for batches that are read ahead. */
  readAheadBytes: number;
  /** Of all buffers that a step makes. */
  allocatedBytes: number;
  /** How many of these have room in what the same step has freed. */
  reusedBytes: number;
  /** Choices that were measured on the device, in sentences. The peak then includes workspaces. */
  choices: readonly string[];
  /** What settings of the optimizer cost, in sentences. */
  optimizerCosts: readonly string[];
  /** TensorFlow.js's own training step; 0 where it cannot train the program. */
  stockPeakBytes: number;
  /** Where it was asked for. */
  scaling?: Scaling;
}

type Figures = Pick<
  Prediction,
  | 'parameters'
  | 'layers'
  | 'peakBytes'
  | 'baseBytes'
  | 'peakAt'
  | 'readAheadBytes'
  | 'allocatedBytes'
  | 'reusedBytes'
  | 'choices'
  | 'optimizerCosts'
  | 'stockPeakBytes'
>;

type Planned = Awaited<ReturnType<typeof planTraining>>;

/**
 * Plans a step and predicts its memory. Without an engine, kernels count only with their outputs, and `isOnGpu` says where workers
 * compute. `check` gets what was planned. Throws what buildTraining throws.
 */
export async function figuresOf(
  request: Parameters<typeof planTraining>[0],
  engine: Engine | undefined,
  isOnGpu: boolean,
  check: (planned: Planned) => Promise<void> = async () => {},
): Promise<Figures> {
  const planned = await planTraining(
    request,
    engine === undefined ? outputBytes : (of) => nodeBytes(engine, of),
    engine === undefined ? isOnGpu : engine.exchange !== undefined,
    engine && layoutFor(engine),
  );
  const { graph, plan, layout, optimizerCosts } = planned;
  await check(planned);
  const moreBytes = peakBytes(planned) - plan.peak.bytes;
  const { allocatedBytes, plannedBytes } = plannedReuse(graph, plan.steady.events);
  return {
    parameters: parameterCount(graph),
    layers: graph.layerCount,
    peakBytes: peakBytes(planned),
    baseBytes: plan.baseBytes,
    peakAt:
      moreBytes > 0
        ? `the measurement of held-out samples, which needs ${formatBytes(moreBytes)} more than a step`
        : describeEvent(graph, plan.steady.events[plan.peak.event]),
    readAheadBytes: queueSize(wantedBy(graph)).bytes,
    allocatedBytes,
    reusedBytes: plannedBytes,
    choices: layout?.reasons ?? [],
    optimizerCosts,
    stockPeakBytes: await stockPeakBytes(request),
  };
}

/** A prediction for people. */
export function predictionLines(prediction: Prediction): string[] {
  const { name, workers, ranks, batchSize, globalBatchSize, parameters, layers, duration } = prediction;
  const {
    peakBytes,
    baseBytes,
    peakAt,
    workspaceBytes,
    allocatedBytes,
    reusedBytes,
    stockPeakBytes: stock,
    settings,
  } = prediction;
  const total = peakBytes + workspaceBytes;
  const exchanging = settings.device === 'gpu' && ranks > 1;
  const one = ranks === workers ? 'worker' : 'rank';
  const withRanks = ranks === workers ? '' : ` with ${ranks} ranks`;
  const largest = workspaceBytes === 0 ? '' : `, ${formatBytes(workspaceBytes)} of it the largest workspace`;
  return [
    `${name}: ${count(workers, 'worker')}${withRanks}, each ${batchSize} of ${count(globalBatchSize, 'sample')} a step`,
    ...(duration ? [row('trains', `${count(duration.epochs, 'epoch')} in ${count(duration.steps, 'step')}`)] : []),
    row('network', `${count(parameters, 'parameter')} in ${count(layers, 'layer')}`),
    row('computes', computesText(prediction)),
    ...prediction.choices.map((choice) => row('', `· ${choice}`)),
    row('memory', `${formatBytes(total)} predicted at the peak of a ${one}${largest}`),
    row('', `· at ${peakAt}`),
    row(
      '',
      `· ${formatBytes(baseBytes)} of it weights, optimizer state${exchanging ? ', receive buffers' : ''} and constants`,
    ),
    row(
      '',
      `· ${formatBytes(allocatedBytes)} made in a step, ${formatBytes(reusedBytes)} (${formatPercent(reusedBytes / allocatedBytes)}) of it in memory that the step has freed`,
    ),
    ...(stock > peakBytes
      ? [row('', `stock TensorFlow.js would need ${formatBytes(stock)}: ${formatPercent(1 - peakBytes / stock)} saved`)]
      : []),
    ...prediction.optimizerCosts.map((cost, at) => row(at === 0 ? 'updates' : '', cost)),
    ...notCounted(prediction).map((what, at) => row(at === 0 ? 'without' : '', what)),
    ...(prediction.scaling === undefined ? [] : ['', ...scalingLines(prediction.scaling, batchSize, one)]),
  ];
}

function computesText({ settings, engine }: Prediction): string {
  const where = settings.device === 'gpu' ? 'on a GPU' : 'on the CPU';
  const products = settings.precision === 'tf32' ? 'TF32 (factors rounded to 10 bits, sums in float32)' : 'float32';
  const by = engine === undefined ? 'engine native, which is not usable here' : `engine ${engine}`;
  return `${where}, products in ${products}, ${by}`;
}

/** Bytes; every process has more than that besides. */
const worthMentioning = 8 << 20;

/** What a worker will hold beyond the figure. */
function notCounted({ settings, engine, choices, workspaceBytes, readAheadBytes }: Prediction): string[] {
  const unknown: string[] = [];
  if (readAheadBytes > worthMentioning)
    unknown.push(`${formatBytes(readAheadBytes)} of main memory for batches that are read ahead`);
  if (engine === undefined)
    unknown.push('what kernels hold for themselves: counted from shapes alone, without the engine');
  if (settings.device === 'gpu') {
    if (workspaceBytes === 0 && choices.length === 0) {
      unknown.push('workspaces and layout of convolutions, chosen on the GPU; --workspace-mib N adds the largest');
    }
    unknown.push('what driver, CUDA and its libraries hold of the GPU');
  }
  return unknown;
}

function row(name: string, text: string): string {
  return `  ${name.padEnd(10)}${text}`;
}

/** A prediction for programs. */
export function predictionEvent(prediction: Prediction): object {
  const { name, settings, engine, peakBytes, baseBytes, workspaceBytes, stockPeakBytes, scaling, ...others } =
    prediction;
  const { allocatedBytes, reusedBytes, readAheadBytes, ...rest } = others;
  return {
    event: 'planned',
    job: name,
    ...rest,
    ...settings,
    engine: engine ?? null,
    memory: {
      predictedPeakBytes: peakBytes + workspaceBytes,
      baseBytes,
      workspaceBytes,
      allocatedBytes,
      plannedReuseBytes: reusedBytes,
      readAheadBytes,
      stockPeakBytes,
    },
    ...(scaling && { worlds: scalingEvents(scaling) }),
  };
}
