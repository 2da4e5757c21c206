/**
 * One-shot all-reduce, for small buckets: an all-gather followed by a local reduction on every rank.
 *
 * With P ranks and n bytes, each rank sends, receives and reduces (P−1)n bytes in one round. One round gives the lowest
 * latency, but for P ≥ 3 the two-shot all-reduce sends fewer bytes.
 *
 * Chunks are pipelined: the next chunk is in flight while a rank waits for the current chunk.
 */

import { chunks, pipelineRounds, receivers, senders } from './chunks.ts';
import { allRanks, type Group } from './groups.ts';
import type { Chunk, CollectiveShape, Step } from './step.ts';

export function program({ elements, chunkElements, worldSize, rank }: CollectiveShape): Step[] {
  const ranks = allRanks(worldSize);
  const all = chunks(0, elements, chunkElements);
  const last = all.length - 1;
  return pipelineRounds(all.map((chunk, at) => gatherAndReduce(chunk, ranks, rank, at === last ? 0 : worldSize - 1)));
}

/**
 * Returns the steps that all-reduce one chunk among `ranks`. The `add` step overwrites the chunk, so a `flush` step
 * first waits until the chunk is sent. The flush does not wait for the `maxPending` most recent send operations,
 * because they belong to the next chunk.
 */
export function gatherAndReduce(chunk: Chunk, ranks: Group, rank: number, maxPending = 0): Step[] {
  const content = 'localGradient';
  return [
    { kind: 'send', to: receivers(rank, ranks), content, ...chunk },
    ...senders(rank, ranks).map((from): Step => ({ kind: 'receive', from, content, ...chunk })),
    { kind: 'flush', maxPending },
    { kind: 'add', ranks, ...chunk },
  ];
}
