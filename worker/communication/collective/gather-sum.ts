/**
 * Gather-sum, for small buckets: an all-gather, after which every rank adds all contributions by itself.
 *
 * With P ranks and n bytes, a rank sends, receives and adds (P−1)n bytes, in one round. No collective waits less, but
 * from P = 3 on {@link file://./split-sum.ts split-sum} sends fewer bytes.
 *
 * While a rank waits for one piece, its messages of the next piece are already on their way.
 */
import { allRanks, type Group } from './groups.ts';
import { overlapped, pieces, receivers, senders } from './pieces.ts';
import type { Piece, Shape, Step } from './step.ts';

export function program({ elements, pieceElements, worldSize, rank }: Shape): Step[] {
  const ranks = allRanks(worldSize);
  const all = pieces(0, elements, pieceElements);
  const last = all.length - 1;
  return overlapped(all.map((piece, at) => gathered(piece, ranks, rank, at === last ? 0 : worldSize - 1)));
}

/**
 * Sums one piece over a group of ranks. Before it adds, a rank waits until its messages are sent, but not for the last
 * `ahead`, which belong to the next piece.
 */
export function gathered(piece: Piece, ranks: Group, rank: number, ahead = 0): Step[] {
  const content = 'contribution';
  return [
    { kind: 'send', to: receivers(rank, ranks), content, ...piece },
    ...senders(rank, ranks).map((from): Step => ({ kind: 'receive', from, content, ...piece })),
    { kind: 'flush', ahead },
    { kind: 'add', ranks, ...piece },
  ];
}
