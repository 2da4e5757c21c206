import type { Phase, Ranks } from '../types.ts';
import type { Group } from './groups.ts';

/** Parameters of a collective on one rank. */
export interface CollectiveShape extends Ranks {
  elements: number;
  /** Maximum elements per message. A multiple of 16, so that chunks are 64-byte aligned. */
  chunkElements: number;
  rank: number;
  /** Runs this collective of a sharded step, on the first `elements` of each row. Each rank of `group` owns one row. */
  sharded?: { phase: Phase; group: Group; rowElements: number } | undefined;
}

export interface Chunk {
  offset: number;
  length: number;
}

/** Payload type: an input to the reduction, or a final value that is received in place, usually the sum. */
export type Content = 'localGradient' | 'sum';

interface Message extends Chunk {
  content: Content;
  /** Identifies the message to its receiver. Defaults to `offset`, which is usually the same on both ranks. */
  label?: number;
}

/** One operation of a rank's program. Steps run sequentially. */
export type Step =
  | ({ kind: 'send'; to: readonly number[] } & Message)
  | ({ kind: 'receive'; from: number } & Message)
  /** Reduces the local gradient in place with the chunks last received from the other `ranks`. */
  | ({ kind: 'add'; ranks: Group } & Chunk)
  /** Waits until the buffers of all but the last `maxPending` sent messages can be reused. */
  | { kind: 'flush'; maxPending: number };
