import type { Step } from './collective/step.ts';

/** A part of a bucket, and the program by which this rank exchanges it. */
interface Part {
  /** First element of the part in the bucket. */
  offset: number;
  program: readonly Step[];
}

/**
 * Joins the programs for several parts of a bucket. A rank sends the first messages of the next part before it waits
 * for the last sums of the current part, so no rank is idle between two parts. Messages from one rank to another keep their
 * order.
 */
export function* joined(parts: readonly Part[]): Generator<{ act: Step; offset: number }> {
  let rest: { act: Step; offset: number }[] = [];
  for (const { offset, program } of parts) {
    const steps = program.map((act) => ({ act, offset }));
    const first = firstMessages(program);
    // A flush would also wait for the first messages of the next part, which others read only after a flush of their
    // own.
    const last = program.findLastIndex(({ kind }) => kind === 'send' || kind === 'flush');
    yield* steps.slice(0, first);
    yield* rest;
    yield* steps.slice(first, last + 1);
    rest = steps.slice(last + 1);
  }
  yield* rest;
}

/** Number of sends at the start of a program, up to the first that reaches a rank for the second time. */
function firstMessages(program: readonly Step[]): number {
  const reached = new Set<number>();
  for (const [i, step] of program.entries()) {
    if (step.kind !== 'send' || step.to.some((rank) => reached.has(rank))) return i;
    for (const rank of step.to) reached.add(rank);
  }
  return program.length;
}
