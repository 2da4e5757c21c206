import { alignment } from '../types.ts';
import type { Group } from './groups.ts';
import type { Chunk, Step } from './step.ts';

/** Splits [start, end) into chunks of at most `size` elements. */
export function chunks(start: number, end: number, size: number): Chunk[] {
  const count = Math.max(0, Math.ceil((end - start) / size));
  return Array.from({ length: count }, (_, i) => {
    const offset = start + i * size;
    return { offset, length: Math.min(size, end - offset) };
  });
}

/** Divides a chunk evenly into `count` aligned parts. If the chunk is small, the last parts are empty. */
export function partsOf({ offset, length }: Chunk, count: number): Chunk[] {
  const each = Math.ceil(length / count / alignment) * alignment;
  return Array.from({ length: count }, (_, part) => {
    const start = Math.min(length, part * each);
    return { offset: offset + start, length: Math.min(each, length - start) };
  });
}

/** The peers of `rank` in send order. Starts with the next rank, so that no two ranks send to the same peer first. */
export function receivers(rank: number, group: Group): number[] {
  const at = group.indexOf(rank);
  return [...group.slice(at + 1), ...group.slice(0, at)];
}

/** The peers of `rank` in receive order. */
export function senders(rank: number, group: Group): number[] {
  return receivers(rank, group).toReversed();
}

/**
 * Interleaves the steps of independent rounds of communication. Each round is split into phases at its blocking receive
 * steps. While this rank waits in one round, the messages of the next round are already in flight. The order is:
 *
 * (round, phase) = (0, 0), (1, 0), (0, 1), (2, 0), (1, 1), …
 */
export function pipelineRounds(rounds: readonly (readonly Step[])[]): Step[] {
  const phases = rounds.map(phasesOf);
  const maxPhases = Math.max(0, ...phases.map((round) => round.length));
  return Array.from({ length: rounds.length + maxPhases }, (_, time) =>
    Array.from({ length: maxPhases }, (_, phase) => phases[time - phase]?.[phase] ?? []).flat(),
  ).flat();
}

/** Splits a round into phases. Every phase except the first starts with a receive. */
function phasesOf(round: readonly Step[]): Step[][] {
  const phases: Step[][] = [[]];
  for (const [at, step] of round.entries()) {
    if (step.kind === 'receive' && round[at - 1]?.kind !== 'receive') phases.push([]);
    phases.at(-1)?.push(step);
  }
  return phases;
}
