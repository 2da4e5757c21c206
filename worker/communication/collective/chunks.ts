import type { Group } from './groups.ts';
import type { Chunk, Step } from './step.ts';

/** In elements: chunks begin at multiples of 64 bytes. */
const alignment = 16;

/** Cuts [start, end) into chunks of at most `size`. */
export function chunks(start: number, end: number, size: number): Chunk[] {
  const count = Math.max(0, Math.ceil((end - start) / size));
  return Array.from({ length: count }, (_, i) => {
    const offset = start + i * size;
    return { offset, length: Math.min(size, end - offset) };
  });
}

/** Divides a chunk evenly into `count` parts; the last ones may be empty. */
export function partsOf({ offset, length }: Chunk, count: number): Chunk[] {
  const each = Math.ceil(length / count / alignment) * alignment;
  return Array.from({ length: count }, (_, part) => {
    const start = Math.min(length, part * each);
    return { offset: offset + start, length: Math.min(each, length - start) };
  });
}

/**
 * The other ranks of the group, in the order in which `rank` sends to them. It begins with the next rank, so no two
 * ranks send to the same one first.
 */
export function receivers(rank: number, group: Group): number[] {
  const at = group.indexOf(rank);
  return [...group.slice(at + 1), ...group.slice(0, at)];
}

/** The other ranks of the group, in the order in which their messages reach `rank`. */
export function senders(rank: number, group: Group): number[] {
  return receivers(rank, group).toReversed();
}

/**
 * Interleaves rounds that do not depend on each other. A round is divided into phases, each of which begins when this
 * rank has to wait for others. While it waits in one round, its messages of the next are already on their way:
 *
 *     round 0, phase 0   round 1, phase 0   round 0, phase 1   round 2, phase 0   round 1, phase 1   …
 */
export function overlapped(rounds: readonly (readonly Step[])[]): Step[] {
  const phases = rounds.map(phasesOf);
  const most = Math.max(0, ...phases.map((round) => round.length));
  return Array.from({ length: rounds.length + most }, (_, time) =>
    Array.from({ length: most }, (_, phase) => phases[time - phase]?.[phase] ?? []).flat(),
  ).flat();
}

/** The phases of a round. Each begins with a receive, but for the first, which has none. */
function phasesOf(round: readonly Step[]): Step[][] {
  const phases: Step[][] = [[]];
  for (const [at, step] of round.entries()) {
    if (step.kind === 'receive' && round[at - 1]?.kind !== 'receive') phases.push([]);
    phases.at(-1)?.push(step);
  }
  return phases;
}
