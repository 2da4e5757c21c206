/* Compares a job's plans for several numbers of ranks. */
import { validateTrainingJob } from '@hayate/crds/schema/validate.ts';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { formatCount, formatInteger, formatSeconds } from '@hayate/worker/format.ts';
import type { Prediction } from '@hayate/worker/inspect/prediction.ts';
import { table } from '../format.ts';
import { type Cost, costOf, formatHours, hoursOf, nominalSteps } from './cost.ts';
import { hostShortage } from './summary.ts';

export interface SizeOptions {
  worldSizes: readonly number[];
  /** Defaults to `workers.processesPerWorker`. */
  ranksPerNode?: number | undefined;
  /** Whether the global batch grows with the ranks. Otherwise it stays that of the manifest. */
  scalesBatch?: boolean | undefined;
}

/** Times are per step. */
export interface PlannedSize {
  worldSize: number;
  fits: true;
  workers: number;
  globalBatchSize: number;
  computeSeconds: number;
  exposedSeconds: number;
  /** Unset if the plan is sharded. */
  fifoSeconds: number | undefined;
  withoutOverlapSeconds: number;
  samplesPerSecond: number;
  sharding: Prediction['sharding'];
  /** The cost of training on as many samples as the job does at its own size. */
  cost: Cost;
  /** Set if a pod would lack host memory. */
  warning: string | undefined;
  isFastest: boolean;
  isCheapest: boolean;
}

export type Size = PlannedSize | { worldSize: number; fits: false; problem: string };

/**
 * Plans the same manifest for each number of ranks.
 * @param own the prediction for `job` itself
 * @param predict resolves to the reason if a job cannot be planned
 */
export async function compareSizes(
  job: TrainingJob,
  own: Prediction,
  options: SizeOptions,
  predict: (resized: TrainingJob, worldSize: number) => Promise<Prediction | string>,
): Promise<Size[]> {
  const ownRanksPerNode = own.ranks / own.workers;
  const { worldSizes, ranksPerNode = ownRanksPerNode, scalesBatch } = options;
  const predictionAt = async (worldSize: number) => {
    const processesPerWorker = Math.min(worldSize, ranksPerNode);
    const replicas = worldSize / processesPerWorker;
    if (!Number.isInteger(replicas)) return `that does not fill nodes of ${ranksPerNode} ranks`;
    if (worldSize === own.ranks && processesPerWorker === ownRanksPerNode) return own;
    const globalBatchSize = Math.ceil(own.globalBatchSize * (scalesBatch ? worldSize / own.ranks : 1));
    const resized = withSize(job, { replicas, processesPerWorker }, globalBatchSize);
    const checked = validateTrainingJob({ ...resized, metadata: { name: 'job' } });
    return checked.ok ? await predict(resized, worldSize) : checked.problems.map(({ message }) => message).join('; ');
  };
  const sizes = await Array.fromAsync(worldSizes, async (worldSize): Promise<Size> => {
    const prediction = await predictionAt(worldSize);
    return typeof prediction === 'string' ? { worldSize, fits: false, problem: prediction } : sizeOf(prediction, own);
  });
  const planned = sizes.filter((size) => size.fits);
  const least = (of: (size: PlannedSize) => number) =>
    planned.toSorted((a, b) => of(a) - of(b) || a.worldSize - b.worldSize)[0];
  const fastest = least(({ cost }) => cost.seconds);
  const cheapest = least(({ cost, worldSize }) => worldSize * cost.seconds);
  return sizes.map((size) =>
    size.fits ? { ...size, isFastest: size === fastest, isCheapest: size === cheapest } : size,
  );
}

function withSize(job: TrainingJob, size: { replicas: number; processesPerWorker: number }, globalBatchSize: number) {
  const { workers, training } = job.spec;
  const minimum = workers.minReplicas !== undefined && { minReplicas: Math.min(workers.minReplicas, size.replicas) };
  const spec = {
    ...job.spec,
    workers: { ...workers, ...size, ...minimum },
    training: { ...training, globalBatchSize },
  };
  return { ...job, spec };
}

function sizeOf(prediction: Prediction, own: Prediction): PlannedSize {
  const { ranks, workers, globalBatchSize, sharding, forecast } = prediction;
  const { computeSeconds, exposedSeconds, schedule } = forecast;
  const stepSeconds = computeSeconds + exposedSeconds;
  const steps = ((own.steps ?? nominalSteps) * own.globalBatchSize) / globalBatchSize;
  return {
    worldSize: ranks,
    fits: true,
    workers,
    globalBatchSize,
    computeSeconds,
    exposedSeconds,
    fifoSeconds: schedule === undefined ? stepSeconds : schedule.fifoSeconds,
    withoutOverlapSeconds: schedule?.withoutOverlapSeconds ?? stepSeconds,
    samplesPerSecond: globalBatchSize / stepSeconds,
    sharding,
    cost: costOf({ ...prediction, steps }),
    warning: hostShortage(prediction, forecast),
    isFastest: false,
    isCheapest: false,
  };
}

export function sizeLines(own: Prediction, sizes: readonly Size[]): string[] {
  const { steps = nominalSteps, globalBatchSize, settings, forecast } = own;
  const isOfWorkers = sizes.every((size) => (size.fits ? size.workers === size.worldSize : own.workers === own.ranks));
  const noun = isOfWorkers ? 'worker' : 'rank';
  const heading = [`${noun}s`, 'batch', 'step', 'exposed', 'samples/s', 'job'];
  const hours = `${settings.device === 'gpu' ? 'GPU' : noun} hours`;
  const [titles = '', ...rows] = table([[...heading, hours, 'sharding', ''], ...sizes.map(cellsOf)]);
  // A reason takes the place of all figures in its row.
  const withReason = (row: string, size: Size) => (size.fits ? row : `${row}  cannot run: ${size.problem}`);
  const source = forecast.computeFactor === undefined ? 'estimated' : 'scaled to agree with --step-ms';
  return [
    `  Predicted for ${formatCount(steps * globalBatchSize, 'sample')}; compute times are ${source}:`,
    titles,
    ...rows.map((row, at) => withReason(row, sizes[at]!)),
  ];
}

function cellsOf(size: Size): string[] {
  if (!size.fits) return [formatInteger(size.worldSize), ''];
  const { worldSize, computeSeconds, exposedSeconds, samplesPerSecond, cost, warning } = size;
  const remarks = [size.isFastest && 'fastest', size.isCheapest && 'cheapest', warning && `needs ${warning}`];
  return [
    formatInteger(worldSize),
    formatInteger(size.globalBatchSize),
    formatSeconds(computeSeconds + exposedSeconds),
    formatSeconds(exposedSeconds),
    samplesPerSecond.toLocaleString('en', { maximumFractionDigits: samplesPerSecond < 10 ? 1 : 0 }),
    formatSeconds(cost.seconds),
    formatHours(hoursOf(worldSize, cost.seconds)),
    size.sharding,
    remarks.filter(Boolean).join(', '),
  ];
}
