import { formatBytes, formatSeconds } from '@hayate/worker/format.ts';
import { layersIn } from '@hayate/worker/timeline/layer-names.ts';
import type { ExchangedBucket, RecordedStep, Timeline } from '@hayate/worker/timeline/recorded-step.ts';

const ms = (value: number) => formatSeconds(value / 1000);

/** Shorter waits are not worth a word. */
export const leastWaitMs = 0.05;

/** Explains one bucket of a recorded step: its layers, when it was sent and what delayed it, how it was summed and why, and which rank was last. */
export function bucketLines(timeline: Timeline, step: RecordedStep, id: number): string[] {
  const { elements, collective, reason } = timeline.buckets[id]!;
  const { readyMs, startMs, endMs, neededMs, waitedMs, latest } = step.buckets[id]!;
  const before = aheadOf(step.buckets, id);
  const behind =
    startMs - readyMs < leastWaitMs
      ? 'at once'
      : before.length > 0
        ? `${ms(startMs - readyMs)} later, behind ${before.length === 1 ? 'bucket' : 'buckets'} ${before.join(', ')}`
        : `${ms(startMs - readyMs)} later, when the other ranks were ready too`;
  return [
    `  bucket ${id} has the gradients of ${layersIn(timeline, id)}, ${formatBytes(4 * elements)}`,
    `    ready    at ${ms(readyMs)}, in the backward pass`,
    `    sent     ${behind}`,
    `    summed   at ${ms(endMs)}, by ${collective}: ${reason}`,
    ...(latest === undefined
      ? []
      : [`    last     rank ${latest.rank}, for whose part this rank waited ${ms(latest.waitedMs)}`]),
    waitedMs < leastWaitMs
      ? `    needed   at ${ms(neededMs)}, when the sum was there`
      : `    needed   at ${ms(neededMs)}: the forward pass waited for ${ms(waitedMs)}`,
  ];
}

/** Buckets that the link carried after `id` was ready and before it was sent. */
function aheadOf(buckets: readonly ExchangedBucket[], id: number): number[] {
  const { readyMs, startMs } = buckets[id]!;
  return buckets.flatMap((other, at) => (at !== id && other.startMs < startMs && other.endMs > readyMs ? [at] : []));
}
