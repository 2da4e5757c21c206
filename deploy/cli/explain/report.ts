import { formatBytes, formatSeconds } from '@hayate/worker/format.ts';
import type { DelayCause, StepAnalysis } from '@hayate/worker/inspect/recording.ts';
import { causes } from '../delay-causes.ts';
import { table } from '../format.ts';

const ms = (value: number) => formatSeconds(value / 1000);

/** Shorter waits are not reported. */
const minWaitMs = 0.05;

/** A recorded step for people: how long it took, why it was not shorter, and what was exchanged when. */
export function stepLines({ timeline, step, gap, buckets }: StepAnalysis): string[] {
  const { seconds, shortestSeconds, causes: parts } = gap;
  const worth = (Object.entries(parts) as [DelayCause, number][])
    .filter(([, part]) => part > 0.005 * seconds)
    .toSorted(([, a], [, b]) => b - a);
  const ratio = seconds / shortestSeconds;
  const others = timeline.steps.flatMap((one) => (one === step ? [] : one.step));
  return [
    `  step ${step.step}, as rank ${timeline.rank} of ${timeline.worldSize} saw it${others.length === 0 ? '' : `; recorded too: ${others.join(', ')}`}`,
    '',
    ratio < 1.01
      ? `  took ${formatSeconds(seconds)}; no order of the exchange could have made it shorter`
      : `  took ${formatSeconds(seconds)}, ${ratio.toFixed(2)} times the shortest possible, ${formatSeconds(shortestSeconds)}:`,
    ...(ratio < 1.01 ? [] : worth.map(([cause, part]) => `    ${formatSeconds(part).padStart(8)}  ${causes[cause]}`)),
    '',
    '  What was exchanged; times count from the beginning of the backward pass:',
    '',
    ...table([
      ['bucket', 'size', 'ready', 'sent', 'summed', 'needed', 'waited for', 'gradients of'],
      ...step.buckets.map(({ readyMs, startMs, endMs, neededMs, waitedMs }, id) => [
        String(id),
        formatBytes(4 * timeline.buckets[id]!.elements),
        ...[readyMs, startMs, endMs, neededMs].map(ms),
        waitedMs < minWaitMs ? '' : ms(waitedMs),
        buckets[id]!.layers,
      ]),
    ]),
  ];
}

/** Explains one bucket of a recorded step: its layers, when it was sent and what delayed it, how it was summed and why, and which rank was last. */
export function bucketLines({ timeline, step, buckets }: StepAnalysis, id: number): string[] {
  const { elements, collective, reason } = timeline.buckets[id]!;
  const { readyMs, startMs, endMs, neededMs, waitedMs, latest } = step.buckets[id]!;
  const before = buckets[id]!.queuedBehind;
  const behind =
    startMs - readyMs < minWaitMs
      ? 'at once'
      : before.length > 0
        ? `${ms(startMs - readyMs)} later, behind ${before.length === 1 ? 'bucket' : 'buckets'} ${before.join(', ')}`
        : `${ms(startMs - readyMs)} later, when the other ranks were ready too`;
  return [
    `  bucket ${id} has the gradients of ${buckets[id]!.layers}, ${formatBytes(4 * elements)}`,
    `    ready    at ${ms(readyMs)}, in the backward pass`,
    `    sent     ${behind}`,
    `    summed   at ${ms(endMs)}, by ${collective}: ${reason}`,
    ...(latest === undefined
      ? []
      : [`    last     rank ${latest.rank}, for whose part this rank waited ${ms(latest.waitedMs)}`]),
    waitedMs < minWaitMs
      ? `    needed   at ${ms(neededMs)}, when the sum was there`
      : `    needed   at ${ms(neededMs)}: the forward pass waited for ${ms(waitedMs)}`,
  ];
}
