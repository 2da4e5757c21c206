import { generator } from '../../engine/random.ts';
import type { RowLengths } from '../../graph/example.ts';
import type { SequenceIndex } from '../corpus/packing.ts';

const pickedRows = 1024;

/** Picks the same rows on every rank, from which the planner learns how tightly a pass can pack a classifier's rows. */
export function pickRowLengths(corpora: readonly SequenceIndex[], sequenceLength: number): RowLengths {
  const random = generator(0);
  const total = corpora.reduce((sum, { ends }) => sum + ends.length, 0);
  const lengths = corpora.flatMap(({ ends }) =>
    Array.from({ length: Math.ceil((pickedRows * ends.length) / total) }, () => {
      const at = Math.floor(random() * ends.length);
      return Math.max(1, Math.min(sequenceLength, ends[at]! - (ends[at - 1] ?? 0) - 1));
    }),
  );
  return { lengths, sequenceLength };
}
