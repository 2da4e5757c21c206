import type { Step } from './collective/step.ts';

/** A slice of a gradient bucket. `program` lists the operations, such as sends, that this rank runs to reduce it. */
interface Part {
  /** Element offset in the bucket. */
  offset: number;
  program: readonly Step[];
}

/**
 * Pipelines the programs of consecutive slices. The next slice's first sends are issued before the current slice's last
 * receives, so the link does not idle. Message order between each pair of ranks is preserved.
 */
export function* pipelineSlices(parts: readonly Part[]): Generator<{ operation: Step; offset: number }> {
  let rest: { operation: Step; offset: number }[] = [];
  for (const { offset, program } of parts) {
    const steps = program.map((operation) => ({ operation, offset }));
    const first = firstMessages(program);
    // Only the operations after the last send or flush may be delayed. A flush waits for earlier sends to finish. If it
    // ran after the next slice's sends, two ranks would deadlock: each reads those sends only after its own flush.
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
