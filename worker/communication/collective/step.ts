import type { Phase, Ranks } from '../types.ts';
import type { Group } from './groups.ts';

export interface CollectiveShape extends Ranks {
  elements: number;
  /** Maximum elements per message. A multiple of 16, so that chunks are 64-byte aligned. */
  chunkElements: number;
  rank: number;
  /**
   * Set only in sharded training. The collective's buffer is then a matrix with one row for each rank in `group`, and
   * `elements` is the number of elements to transfer per row.
   */
  sharded?: { phase: Phase; group: Group; rowElements: number } | undefined;
}

export interface Chunk {
  offset: number;
  length: number;
}

/** A `localGradient` is an input to the reduction. A `sum` is a final value, which the receiver stores in place. */
export type Content = 'localGradient' | 'sum';

interface Message extends Chunk {
  content: Content;
  /**
   * Identifies the message, so the sender and the receiver must use the same label. Defaults to `offset`. Set `label`
   * if the chunk has different offsets on the sender and the receiver.
   */
  label?: number;
}

/** One operation that a rank performs during a collective. Steps run sequentially. */
export type Step =
  | ({ kind: 'send'; to: readonly number[] } & Message)
  | ({ kind: 'receive'; from: number } & Message)
  /** Adds the last chunk received from each peer in `ranks` to the local gradient, in place. */
  | ({ kind: 'add'; ranks: Group } & Chunk)
  /** Waits until at most `maxPending` of the latest sends are unfinished. Earlier send buffers can then be reused. */
  | { kind: 'flush'; maxPending: number };
