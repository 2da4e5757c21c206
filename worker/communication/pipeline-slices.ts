import type { Step } from './collective/step.ts';

/** A slice of a gradient bucket. `program` lists this rank's send and receive operations for reducing the slice. */
interface Part {
  /** Element offset in the bucket. */
  offset: number;
  program: readonly Step[];
}

/**
 * Merges the operations of all slices into one sequence. To keep the network busy, each slice starts sending before the
 * previous slice has finished receiving. Message order between each pair of ranks is preserved.
 */
export function* pipelineSlices(parts: readonly Part[]): Generator<{ operation: Step; offset: number }> {
  let rest: { operation: Step; offset: number }[] = [];
  for (const { offset, program } of parts) {
    const steps = program.map((operation) => ({ operation, offset }));
    const first = firstMessages(program);
    // Delay only the operations that follow the last send or flush. A flush blocks until the peer reads earlier sends.
    // If a flush ran after the next slice's sends, two ranks could both block in a flush, and neither would read.
    const last = program.findLastIndex(({ kind }) => kind === 'send' || kind === 'flush');
    yield* steps.slice(0, first);
    yield* rest;
    yield* steps.slice(first, last + 1);
    rest = steps.slice(last + 1);
  }
  yield* rest;
}

/** Counts the sends at the start of `program`, stopping before a second send to the same rank. */
function firstMessages(program: readonly Step[]): number {
  const reached = new Set<number>();
  for (const [i, step] of program.entries()) {
    if (step.kind !== 'send' || step.to.some((rank) => reached.has(rank))) return i;
    for (const rank of step.to) reached.add(rank);
  }
  return program.length;
}
