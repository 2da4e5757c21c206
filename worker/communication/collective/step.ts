import type { Ranks } from '../types.ts';
import type { Group } from './groups.ts';

/** What a collective sums, and the rank that takes part. */
export interface Shape extends Ranks {
  elements: number;
  /** Most elements in a message; a multiple of 16, so that chunks begin at multiples of 64 bytes. */
  chunkElements: number;
  rank: number;
}

/** A range of elements. */
export interface Chunk {
  offset: number;
  length: number;
}

/** What a message carries: numbers that are still to be added, or the sum over all ranks. */
export type Content = 'localGradient' | 'sum';

/** One step of a rank. It ends before the next begins. */
export type Step =
  | ({ kind: 'send'; to: readonly number[]; content: Content } & Chunk)
  | ({ kind: 'receive'; from: number; content: Content } & Chunk)
  /**
   * Adds this rank's local gradient and those that were received last from the other `ranks`. The sum replaces this
   * rank's local gradient.
   */
  | ({ kind: 'add'; ranks: Group } & Chunk)
  /** Waits until the memory of sent messages may change, except that of the last `ahead`. */
  | { kind: 'flush'; ahead: number };
