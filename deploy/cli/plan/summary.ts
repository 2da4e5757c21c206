import { formatBitRate, formatBytes, formatCount, formatEpochs, formatSeconds } from '@hayate/worker/format.ts';
import type { EstimatedAlternative, Forecast, Prediction } from '@hayate/worker/inspect/prediction.ts';
import { describeMemory, describeOverlap } from '@hayate/worker/summary-lines.ts';
import { formatRoundedSeconds, memoryRequest } from '../format.ts';
import { costOf, formatHours, nominalSteps } from './cost.ts';

export function summaryLines(prediction: Prediction, forecast: Forecast): string[] {
  const { computeSeconds, exposedSeconds } = forecast;
  const { peakBytes, memoryPlan, recycling, gpu } = prediction;
  const { assumption } = gpu ?? {};
  const fit = [verdict(prediction, forecast), ...(assumption === undefined ? [] : [row('assumed', assumption)])];
  if (prediction.steps === 0) return [...fit, row('job', 'only validation, since steps is 0')];
  return [
    ...fit,
    row('step', `about ${formatSeconds(computeSeconds + exposedSeconds)}${waitsText(forecast)}`),
    row('job', jobText({ ...prediction, forecast })),
    row('limit', limitText(forecast)),
    ...(forecast.schedule === undefined ? [] : [row('overlap', describeOverlap(forecast.schedule))]),
    row('memory', describeMemory({ peakBytes, plan: memoryPlan, recycling }, 'predicted')),
  ];
}

function waitsText({ computeSeconds, exposedSeconds, uploadWaitSeconds }: Forecast): string {
  const peersSeconds = exposedSeconds - (uploadWaitSeconds ?? 0);
  const waits = [
    ...(peersSeconds < 0.01 * computeSeconds ? [] : [`${formatSeconds(peersSeconds)} exposed communication`]),
    ...(uploadWaitSeconds === undefined ? [] : [`${formatSeconds(uploadWaitSeconds)} waiting for uploads`]),
  ];
  return waits.length === 0 ? '' : `, of which ${waits.join(' and ')}`;
}

/** The prediction for an elastic job at `workers.minReplicas`, or the reason why it cannot run at that size. */
export type MinimumSize = Prediction | string;

export function minimumSizeText(minimum: MinimumSize): string {
  if (typeof minimum === 'string') return `the job cannot run at workers.minReplicas: ${minimum}`;
  const { forecast } = minimum;
  const stepSeconds = forecast.computeSeconds + forecast.exposedSeconds;
  const job = minimum.steps === 0 ? '' : `, and the job ${costText(minimum)}`;
  return `${verdict(minimum, forecast)}; a step then takes about ${formatSeconds(stepSeconds)}${job}`;
}

export function row(name: string, text: string): string {
  return `  ${name.padEnd(10)}${text}`;
}

export function podRequestBytes({ hostBytes, ranks, workers }: Prediction): number {
  return (hostBytes * ranks) / workers;
}

/** For example `80Gi of host memory per pod, but has 64Gi`. Undefined if a pod has enough. */
export function hostShortage(prediction: Prediction, { podMemoryBytes = Infinity }: Forecast): string | undefined {
  const neededBytes = podRequestBytes(prediction);
  if (neededBytes <= podMemoryBytes) return undefined;
  return `${memoryRequest(neededBytes)} of host memory per pod, but has ${memoryRequest(podMemoryBytes)}`;
}

function verdict(prediction: Prediction, forecast: Forecast): string {
  const { budgetBytes } = forecast;
  const { name, workers, ranks, gpu, settings, peakBytes } = prediction;
  const devices = settings.device === 'cpu' ? '' : ` with ${ranks / workers} × ${gpu?.name.toUpperCase() ?? 'GPU'}`;
  const machine = `${formatCount(workers, 'worker')}${devices}`;
  const assumption = gpu?.isAssumed ? ' (assumed; name yours with --gpu)' : '';
  const memory = `${formatBytes(peakBytes)}${budgetBytes === undefined ? '' : ` of ${formatBytes(budgetBytes)}`} per rank`;
  const shortage = hostShortage(prediction, forecast);
  if (shortage === undefined) return `${name} fits on ${machine}${assumption}, in ${memory}`;
  return `${name} needs ${shortage}; otherwise it fits on ${machine}${assumption}, in ${memory}`;
}

function jobText(prediction: Prediction): string {
  const { steps, duration } = prediction;
  if (steps === undefined) return `${costText(prediction)}; their number depends on data that is not here`;
  const epochs = duration === undefined ? '' : ` (${formatEpochs(duration.epochs)})`;
  return `${costText(prediction)}${epochs}, plus startup, validation and checkpoints`;
}

/** For example `about 2 h 0 min and 64 GPU hours for 600 steps`. */
function costText(prediction: Prediction): string {
  const { steps } = prediction;
  const { seconds, gpuHours } = costOf(prediction);
  const hours = gpuHours === undefined ? '' : ` and ${formatHours(gpuHours)} GPU hours`;
  const work = `${steps === undefined ? 'per' : 'for'} ${formatCount(steps ?? nominalSteps, 'step')}`;
  return `about ${formatRoundedSeconds(seconds)}${hours} ${work}`;
}

function limitText({ limit, bitsPerSecond, isBandwidthAssumed }: Forecast): string {
  switch (limit) {
    case 'computation':
      return 'computation';
    case 'memory':
      return 'memory: the plan computes more in order to fit';
    case 'uploads':
      return 'the uploads of offloaded weights';
    case 'linksWithinNode':
      return 'the links between the ranks of a node';
    case 'network': {
      const rate = `${formatBitRate(bitsPerSecond)} per node`;
      return `the network, at ${rate}${isBandwidthAssumed ? ' (assumed; set communication.bandwidth)' : ''}`;
    }
  }
}

export function adviceLines(prediction: Prediction): string[] {
  const { alternatives } = prediction;
  if (alternatives === undefined) return [];
  if (alternatives.length === 0) return [row('advice', 'none of the changes that --compare lists would gain a tenth')];
  return alternatives.map((each, at) => row(at === 0 ? 'advice' : '', adviceText(each, prediction)));
}

function adviceText(alternative: EstimatedAlternative, { forecast, globalBatchSize }: Prediction): string {
  const { name, change, stepSeconds, podHostBytes, changesResult } = alternative;
  const { computeSeconds, exposedSeconds, podMemoryBytes = Infinity } = forecast;
  const speedup = ((alternative.globalBatchSize / globalBatchSize) * (computeSeconds + exposedSeconds)) / stepSeconds;
  const lacksMemory = podHostBytes > podMemoryBytes && change.podMemoryGib === undefined;
  const unit = alternative.globalBatchSize === globalBatchSize ? '' : ' per sample';
  return [
    `${name} would be faster (${speedup.toFixed(1)}×${unit}): about ${formatSeconds(stepSeconds)} per step.`,
    ...(lacksMemory ? [`A pod then needs ${memoryRequest(podHostBytes)} of host memory.`] : []),
    ...(changesResult ? ['It changes the result.'] : []),
  ].join(' ');
}
