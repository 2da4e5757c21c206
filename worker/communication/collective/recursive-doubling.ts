/**
 * Recursive doubling, for small buckets and many ranks: in each round a rank exchanges its sum with one other rank and
 * adds the two, so the sums cover twice as many ranks as before.
 *
 * With P ranks and n bytes, a rank sends, receives and adds n·log₂P bytes, in log₂P rounds. From P = 4 on, these are
 * fewer messages and fewer bytes than {@link file://./one-shot.ts one-shot} needs. The order of schedule/tree.ts is
 * kept only if P is a power of two.
 *
 * Source: Thakur, Rabenseifner, Gropp, "Optimization of Collective Communication Operations in MPICH", IJHPCA 19(1),
 * 2005.
 */

import { chunks } from './chunks.ts';
import { pairs } from './groups.ts';
import { gathered } from './one-shot.ts';
import type { Shape, Step } from './step.ts';

export function program({ elements, chunkElements, worldSize, rank }: Shape): Step[] {
  return chunks(0, elements, chunkElements).flatMap((chunk) =>
    pairs(rank, worldSize).flatMap((pair) => gathered(chunk, pair, rank)),
  );
}
