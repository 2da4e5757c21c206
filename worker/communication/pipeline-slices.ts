import type { Step } from './collective/step.ts';

/** A slice of a bucket and this rank's program for it. */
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
    // Never move the next slice's sends ahead of this slice's flush. The flush would wait for those sends, which the
    // peer reads only after its own flush, so both ranks would deadlock.
    const last = program.findLastIndex(({ kind }) => kind === 'send' || kind === 'flush');
    yield* steps.slice(0, first);
    yield* rest;
    yield* steps.slice(first, last + 1);
    rest = steps.slice(last + 1);
  }
  yield* rest;
}

/** Length of the longest prefix of sends in which no destination repeats. */
function firstMessages(program: readonly Step[]): number {
  const reached = new Set<number>();
  for (const [i, step] of program.entries()) {
    if (step.kind !== 'send' || step.to.some((rank) => reached.has(rank))) return i;
    for (const rank of step.to) reached.add(rank);
  }
  return program.length;
}
