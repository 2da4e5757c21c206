import type { Ranks } from '../types.ts';
import type { Group } from './groups.ts';

/** What a collective sums, and the rank that takes part. */
export interface Shape extends Ranks {
  elements: number;
  /** Most elements in a message; a multiple of 16, so that pieces begin at multiples of 64 bytes. */
  pieceElements: number;
  rank: number;
}

/** A range of elements. */
export interface Piece {
  offset: number;
  length: number;
}

/** What a message carries: numbers that are still to be added, or the sum over all ranks. */
export type Content = 'contribution' | 'sum';

/** One step of a rank. It ends before the next begins. */
export type Step =
  | ({ kind: 'send'; to: readonly number[]; content: Content } & Piece)
  | ({ kind: 'receive'; from: number; content: Content } & Piece)
  /**
   * Adds this rank's contribution and those that were received last from the other `ranks`. The sum replaces this
   * rank's contribution.
   */
  | ({ kind: 'add'; ranks: Group } & Piece)
  /** Waits until the memory of sent messages may change, except that of the last `ahead`. */
  | { kind: 'flush'; ahead: number };
