/**
 * One-shot, for small buckets: an all-gather, after which every rank adds all local gradients by itself.
 *
 * With P ranks and n bytes, a rank sends, receives and adds (P−1)n bytes, in one round. No collective waits less, but
 * from P = 3 on {@link file://./two-shot.ts two-shot} sends fewer bytes.
 *
 * While a rank waits for one chunk, its messages of the next chunk are already on their way.
 */

import { chunks, overlapped, receivers, senders } from './chunks.ts';
import { allRanks, type Group } from './groups.ts';
import type { Chunk, Shape, Step } from './step.ts';

export function program({ elements, chunkElements, worldSize, rank }: Shape): Step[] {
  const ranks = allRanks(worldSize);
  const all = chunks(0, elements, chunkElements);
  const last = all.length - 1;
  return overlapped(all.map((chunk, at) => gathered(chunk, ranks, rank, at === last ? 0 : worldSize - 1)));
}

/**
 * Sums one chunk over a group of ranks. Before it adds, a rank waits until its messages are sent, but not for the last
 * `ahead`, which belong to the next chunk.
 */
export function gathered(chunk: Chunk, ranks: Group, rank: number, ahead = 0): Step[] {
  const content = 'localGradient';
  return [
    { kind: 'send', to: receivers(rank, ranks), content, ...chunk },
    ...senders(rank, ranks).map((from): Step => ({ kind: 'receive', from, content, ...chunk })),
    { kind: 'flush', ahead },
    { kind: 'add', ranks, ...chunk },
  ];
}
