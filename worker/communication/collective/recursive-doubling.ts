/**
 * Recursive doubling, an all-reduce for small buckets and many ranks. In each round, a rank exchanges its partial sum
 * with a partner and adds the two sums. Each round thus doubles the number of ranks in the sum.
 *
 * With P ranks and n bytes, each rank sends, receives and reduces n·log₂P bytes in log₂P rounds. For P ≥ 4, that is
 * fewer messages and bytes than one-shot. The summation order matches testing/tree.ts only if P is a power of two.
 *
 * Source: Thakur, Rabenseifner, Gropp, "Optimization of Collective Communication Operations in MPICH", IJHPCA 19(1),
 * 2005.
 */

import { chunks } from './chunks.ts';
import { pairs } from './groups.ts';
import { gatherAndReduce } from './one-shot.ts';
import type { CollectiveShape, Step } from './step.ts';

export function program({ elements, chunkElements, worldSize, rank }: CollectiveShape): Step[] {
  return chunks(0, elements, chunkElements).flatMap((chunk) =>
    pairs(rank, worldSize).flatMap((pair) => gatherAndReduce(chunk, pair, rank)),
  );
}
