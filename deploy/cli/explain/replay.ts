import type { Policy } from '@hayate/worker/communication/schedule/predict-step.ts';
import { shortestOver } from '@hayate/worker/communication/schedule/predict-step.ts';
import type { LinkConstants } from '@hayate/worker/communication/types.ts';
import { formatSeconds } from '@hayate/worker/format.ts';
import { betweenSeconds, layersOf, recordedSeconds, replay } from '@hayate/worker/timeline/replay.ts';
import type { CommandOf } from '../command.ts';
import type { Terminal } from '../output.ts';
import { table } from '../table.ts';
import { type Recorded, recordedSteps } from './explain.ts';

type Env = Readonly<Record<string, string | undefined>>;

/** Another link: bits a second, and seconds. Undefined: as it was. */
type Link = Pick<CommandOf<'replay'>, 'bandwidth' | 'latency'>;

/** A recorded step over another link, or in another order. */
interface Replayed {
  recordedSeconds: number;
  /** The recorded step, replayed without a change: shows how accurate a replay is. */
  replayedSeconds: number;
  changed: Record<Policy, { seconds: number; waitedSeconds: number }>;
  shortestSeconds: number;
}

/** Says how long a recorded step would have taken over another link or in another order. @returns the exit status */
export async function replayStep(asked: CommandOf<'replay'>, terminal: Terminal, env: Env): Promise<number> {
  for await (const recorded of recordedSteps(asked, terminal, env)) {
    const replayed = replayedBy(recorded, asked);
    const { job, step } = recorded;
    const event = { job, step: step.step, ...replayed };
    const lines = [job, ...linesOf(recorded, replayed, asked), ''];
    terminal.write(asked.json ? `${JSON.stringify(event)}\n` : `${lines.join('\n')}\n`);
  }
  return 0;
}

function replayedBy({ timeline, step }: Recorded, asked: Link): Replayed {
  const constants = linkOf(timeline.constants, asked);
  const under = (policy: Policy) => {
    const { seconds, waitedSeconds } = replay(timeline, step, { policy, ...(constants && { constants }) });
    return { seconds, waitedSeconds };
  };
  const link = constants ?? timeline.constants;
  return {
    recordedSeconds: recordedSeconds(step),
    replayedSeconds: replay(timeline, step).seconds,
    changed: { scheduled: under('scheduled'), fifo: under('fifo'), serial: under('serial') },
    shortestSeconds: shortestOver(layersOf(timeline, step, []), timeline, link, betweenSeconds(step)),
  };
}

/** Undefined where the link stays as it was. */
function linkOf(
  measured: LinkConstants,
  { bandwidth: bitsPerSecond, latency: latencySeconds }: Link,
): LinkConstants | undefined {
  if (bitsPerSecond === undefined && latencySeconds === undefined) return undefined;
  return {
    ...measured,
    ...(bitsPerSecond !== undefined && { betaSecondsPerByte: 8 / bitsPerSecond }),
    ...(latencySeconds !== undefined && { alphaSeconds: latencySeconds }),
  };
}

const orders: readonly (readonly [Policy, string])[] = [
  ['scheduled', 'what the next forward pass needs first (Priority)'],
  ['fifo', 'what is ready first (Fifo)'],
  ['serial', 'everything between the backward and the next forward pass'],
];

function linesOf({ timeline, step }: Recorded, replayed: Replayed, asked: Link): string[] {
  const { bandwidth: bitsPerSecond, latency: latencySeconds } = asked;
  const rate = bitsPerSecond === undefined ? [] : `${Number((bitsPerSecond / 1e9).toPrecision(3))} Gbit/s`;
  const latency = latencySeconds === undefined ? [] : `${formatSeconds(latencySeconds)} latency`;
  const changes = [rate, latency].flat();
  return [
    `  step ${step.step} of rank ${timeline.rank} took ${formatSeconds(replayed.recordedSeconds)}; replayed as it was, ${formatSeconds(replayed.replayedSeconds)}`,
    '',
    changes.length === 0
      ? '  Over the same link, with the same computing:'
      : `  Over a link of ${changes.join(' and ')}, with the same computing and collectives, and no rank late:`,
    '',
    ...table([
      ['step', 'of it waiting', 'gradients leave in this order'],
      ...orders.map(([policy, text]) => {
        const { seconds, waitedSeconds } = replayed.changed[policy];
        return [formatSeconds(seconds), formatSeconds(waitedSeconds), text];
      }),
      [formatSeconds(replayed.shortestSeconds), '', 'the shortest possible, in whatever order'],
    ]),
  ];
}
