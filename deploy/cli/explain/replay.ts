import { formatSeconds } from '@hayate/worker/format.ts';
import { type Recording, replayRecording, type StepReplay } from '@hayate/worker/inspect/recording.ts';
import type { CommandOf } from '../command.ts';
import { table } from '../format.ts';
import type { Terminal } from '../output.ts';
import { recordedSteps } from './explain.ts';

type Env = Readonly<Record<string, string | undefined>>;

/** Says how long a recorded step would have taken over another link or in another order. @returns the exit status */
export async function replayStep(options: CommandOf<'replay'>, terminal: Terminal, env: Env): Promise<number> {
  for await (const recorded of recordedSteps(options, terminal, env)) {
    const replayed = replayRecording(recorded, { bitsPerSecond: options.bandwidth, latencySeconds: options.latency });
    const { job, step } = recorded;
    const event = { job, step: step.step, ...replayed };
    const lines = [job, ...linesOf(recorded, replayed, options), ''];
    terminal.write(options.json ? `${JSON.stringify(event)}\n` : `${lines.join('\n')}\n`);
  }
  return 0;
}

const orders: readonly (readonly [keyof StepReplay['changed'], string])[] = [
  ['scheduled', 'what the next forward pass needs first (Priority)'],
  ['fifo', 'what is ready first (FIFO)'],
  ['serial', 'everything between the backward and the next forward pass'],
];

function linesOf({ timeline, step }: Recording, replayed: StepReplay, options: CommandOf<'replay'>): string[] {
  const { bandwidth: bitsPerSecond, latency: latencySeconds } = options;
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
