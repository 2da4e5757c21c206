/** The rows of a job's summary that only `--verbose` shows. */
import { type FinalReport, recyclingComparison } from '@hayate/crds/worker-report.ts';
import { formatBytes, formatCount, formatPercent, formatSeconds } from '@hayate/worker/format.ts';
import { delayCauseLabels } from '../delay-causes.ts';
import { memoryRequest } from '../format.ts';
import { networkText } from './view.ts';

export function row(name: string, text: string): string {
  return `  ${name.padEnd(12)}${text}`;
}

export function trafficRows(first: FinalReport, ranks: readonly FinalReport[]): string[] {
  const { bytesByCollective, bucketsByCollective, network, networkBytes, schedule, limits } = first.communication;
  const used = Object.entries(bytesByCollective).filter(([, bytes]) => bytes > 0);
  const sent = used.map(([collective, bytes]) => {
    const buckets = bucketsByCollective[collective];
    return `${collective} ${formatBytes(bytes)}${buckets === undefined ? '' : ` in ${formatCount(buckets, 'bucket')}`}`;
  });
  const { steps } = first.trained;
  // The last attempt has trained no step if the job only evaluates, or was stopped in its final validation.
  if (steps === 0 || sent.length === 0) return [];
  const scope = steps < first.steps ? `rank 0, in the last ${formatCount(steps, 'step')}` : 'rank 0';
  const totalBytes = used.reduce((sum, [, bytes]) => sum + bytes, 0);
  const usesLinksWithinPod = networkBytes !== undefined && networkBytes < totalBytes;
  const { whyOrderGainsNothing } = schedule ?? {};
  return [
    row('all-reduce', `${sent.join(', ')} (${scope})`),
    ...(usesLinksWithinPod ? [row('', `${formatBytes(networkBytes)} of that crossed the network between pods`)] : []),
    row('', longestWaitText(ranks)),
    ...(limits === undefined ? [] : [row('', slowdownText(limits))]),
    ...(whyOrderGainsNothing === undefined
      ? []
      : [row('order', `FIFO order is as fast, because ${whyOrderGainsNothing}`)]),
    ...(network?.nodes === undefined ? [] : [row('network', networkText(network))]),
  ];
}

/** Describes the rank that waited longest for the other ranks. That rank is the fastest one, and not a straggler. */
function longestWaitText(ranks: readonly FinalReport[]): string {
  const [longest] = ranks.toSorted((a, b) => b.communication.exposedSeconds - a.communication.exposedSeconds);
  const { rank, trained, communication } = longest!;
  const perStep = formatSeconds(communication.exposedSeconds / Math.max(1, trained.steps));
  return `rank ${rank} waited longest for the others, ${perStep} per step`;
}

type Limits = NonNullable<FinalReport['communication']['limits']>;

/** The time of the last recorded step, divided by its lower bound. */
export function slowdownOf({ stepLowerBoundSeconds, causes = {} }: Limits): number {
  const delaySeconds = Object.values(causes).reduce((sum, seconds) => sum + seconds, 0);
  return 1 + delaySeconds / stepLowerBoundSeconds;
}

function slowdownText(limits: Limits): string {
  const ratio = slowdownOf(limits);
  if (ratio < 1.01) return 'the last recorded step was within 1 % of its lower bound';
  const delays = Object.entries(delayCauseLabels).map(([cause, label]) => ({
    label,
    seconds: limits.causes?.[cause] ?? 0,
  }));
  const largest = delays.toSorted((a, b) => b.seconds - a.seconds)[0]!;
  return `the last recorded step took ${ratio.toFixed(2)} times its lower bound; main cause: ${largest.label}`;
}

export function memoryDetailRows(first: FinalReport, ranks: readonly FinalReport[]): string[] {
  const { predictedPeakBytes } = first.memory;
  const measured = Math.max(...ranks.map((r) => r.memory.measuredPeakBytes));
  const comparison =
    measured === predictedPeakBytes
      ? 'exactly as planned'
      : `planned ${first.device === 'gpu' ? 'at most ' : ''}${formatBytes(predictedPeakBytes)}`;
  const host = hostMemory(ranks);
  const hostText =
    host &&
    `${formatBytes(host.peakBytes)} peak resident per rank; request ${memoryRequest(host.podRequestBytes)} of memory per pod`;
  return [
    row('tensors', `${formatBytes(measured)} peak, ${comparison}`),
    ...deviceRow(ranks, predictedPeakBytes),
    ...recyclingRows(first),
    ...(hostText === undefined ? [] : [row('host', hostText)]),
  ];
}

function recyclingRows({ memory }: FinalReport): string[] {
  const recycling = recyclingComparison.safeParse(memory).data;
  if (recycling === undefined || recycling.isOneSegment) return [];
  const { withRecyclingBytes, withoutRecyclingBytes } = recycling;
  const peaks = `${formatBytes(withRecyclingBytes)} with memory recycling, ${formatBytes(withoutRecyclingBytes)} without`;
  return [row('recycling', `predicted for a plan that recomputes nothing: ${peaks}`)];
}

/**
 * Returns the highest peak of host memory among the ranks, and a suggested memory request for a pod. The request is at
 * least 110 % of that peak times the number of ranks per pod.
 */
export function hostMemory(ranks: readonly FinalReport[]): { peakBytes: number; podRequestBytes: number } | undefined {
  const hosts = ranks.flatMap(({ memory }) => memory.host ?? []);
  if (hosts.length === 0) return undefined;
  const requests = hosts.flatMap((host) => [host.podRequestBytes, Math.ceil(1.1 * host.ranksPerPod * host.peakBytes)]);
  return { peakBytes: Math.max(...hosts.map(({ peakBytes }) => peakBytes)), podRequestBytes: Math.max(...requests) };
}

/** Formats a row that compares the peak of the GPU allocator with `predictedBytes`, which should be an upper bound. */
function deviceRow(ranks: readonly FinalReport[], predictedBytes: number): string[] {
  const bytes = devicePeakBytes(ranks);
  if (bytes === undefined) return [];
  const beyond = `${formatPercent(Math.abs(bytes / predictedBytes - 1))} ${bytes > predictedBytes ? 'above' : 'below'} the plan`;
  return [row('', `${formatBytes(bytes)} in the GPU allocator, including workspaces: ${beyond}`)];
}

export function devicePeakBytes(ranks: readonly FinalReport[]): number | undefined {
  const known = ranks.flatMap(({ memory }) => memory.devicePeakBytes ?? []);
  return known.length === 0 ? undefined : Math.max(...known);
}
