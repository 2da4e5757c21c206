import { formatBytes, formatPercent } from '@hayate/worker/format.ts';
import type { Prediction } from '@hayate/worker/inspect/prediction.ts';
import { count } from '../format.ts';
import { scalingEvents, scalingLines } from './scaling-report.ts';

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
