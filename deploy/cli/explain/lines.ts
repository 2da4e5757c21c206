import { formatBytes, formatSeconds } from '@hayate/worker/format.ts';
import { gapOf, type MeasuredCause } from '@hayate/worker/timeline/gap.ts';
import { layersIn } from '@hayate/worker/timeline/layer-names.ts';
import type { RecordedStep, Timeline } from '@hayate/worker/timeline/recorded-step.ts';
import { causes } from '../delay-causes.ts';
import { table } from '../table.ts';
import { leastWaitMs } from './bucket.ts';

const ms = (value: number) => formatSeconds(value / 1000);

/** A recorded step for people: how long it took, why it was not shorter, and what was exchanged when. */
export function stepLines(timeline: Timeline, step: RecordedStep): string[] {
  const { seconds, shortestSeconds, causes: parts } = gapOf(timeline, step);
  const worth = (Object.entries(parts) as [MeasuredCause, number][])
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
        waitedMs < leastWaitMs ? '' : ms(waitedMs),
        layersIn(timeline, id),
      ]),
    ]),
  ];
}
