import { formatSeconds } from '@hayate/worker/format.ts';
import { isSharded, type Recording, replayRecording, type StepReplay } from '@hayate/worker/inspect/recording.ts';
import type { CommandOf } from '../command.ts';
import { CommandError } from '../command-error.ts';
import { table } from '../format.ts';
import type { Terminal } from '../output.ts';
import { recordedSteps } from './explain.ts';

/** Simulates a recorded step with another link or all-reduce order. @returns the exit status */
export async function replayStep(
  options: CommandOf<'replay'>,
  terminal: Terminal,
  env: NodeJS.ProcessEnv,
): Promise<number> {
  for await (const recorded of recordedSteps(options, terminal, env)) {
    if (isSharded(recorded.timeline)) {
      const why = 'replay simulates only all-reduces; hayate explain shows its recorded steps';
      throw new CommandError('BadInput', `${recorded.job} is sharded, and ${why}`);
    }
    const replayed = replayRecording(recorded, { bitsPerSecond: options.bandwidth, latencySeconds: options.latency });
    const { job, step } = recorded;
    const event = { job, step: step.step, ...replayed };
    const lines = [job, ...linesOf(recorded, replayed, options), ''];
    terminal.write(options.json ? `${JSON.stringify(event)}\n` : `${lines.join('\n')}\n`);
  }
  return 0;
}

const orders: readonly (readonly [keyof StepReplay['changed'], string])[] = [
  ['scheduled', 'Priority (order of the next forward pass)'],
  ['fifo', 'FIFO (order of the backward pass)'],
  ['serial', 'no overlap with compute'],
];

function linesOf({ timeline, step }: Recording, replayed: StepReplay, options: CommandOf<'replay'>): string[] {
  const { bandwidth: bitsPerSecond, latency: latencySeconds } = options;
  const rate = bitsPerSecond === undefined ? [] : `${Number((bitsPerSecond / 1e9).toPrecision(3))} Gbit/s`;
  const latency = latencySeconds === undefined ? [] : `${formatSeconds(latencySeconds)} latency`;
  const changes = [rate, latency].flat();
  return [
    `  step ${step.step} of rank ${timeline.rank} took ${formatSeconds(replayed.recordedSeconds)}; simulated with the recorded settings: ${formatSeconds(replayed.replayedSeconds)}`,
    '',
    changes.length === 0
      ? '  With the recorded link and compute times:'
      : `  With a link of ${changes.join(' and ')}, the recorded compute times and collectives, and no stragglers:`,
    '',
    ...table([
      ['step', 'exposed comm', 'all-reduce order'],
      ...orders.map(([policy, text]) => {
        const { seconds, waitedSeconds } = replayed.changed[policy];
        return [formatSeconds(seconds), formatSeconds(waitedSeconds), text];
      }),
      [formatSeconds(replayed.lowerBoundSeconds), '', 'lower bound for any order'],
    ]),
  ];
}
