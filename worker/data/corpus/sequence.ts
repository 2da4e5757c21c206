import { ProgramError, textOf } from '../../errors/program-error.ts';
import type { IndexedDataset } from '../../program/define.ts';

/** A sample for next-token prediction. Both arrays are `[sequenceLength]`. */
export interface TokenSequence {
  /** Token ids. */
  x: Int32Array;
  /** For each position of `x`, the next token, or -100 if the position has no label. */
  y: Int32Array;
}

export interface SequenceDataset extends IndexedDataset {
  /** Returns the sequence at a zero-based index. */
  getItem: (index: number) => Promise<TokenSequence>;
}

export interface PackedDataset extends IndexedDataset {
  /** Returns the sample at a zero-based index. `position_ids` count from 0 within each document. */
  getItem: (index: number) => Promise<{ x: { input_ids: Int32Array; position_ids: Int32Array }; y: Int32Array }>;
}

export const ignoreIndex = -100;

/** @param tokens at most `sequenceLength + 1` ids. A shorter array is padded on the right. */
export function toSequence(tokens: Uint8Array | Uint16Array | Uint32Array, sequenceLength: number): TokenSequence {
  const x = new Int32Array(sequenceLength);
  const y = new Int32Array(sequenceLength).fill(ignoreIndex);
  x.set(tokens.subarray(0, sequenceLength));
  y.set(tokens.subarray(1));
  return { x, y };
}

/**
 * Returns the number of packed sequences that `numTokens` tokens make. Consecutive sequences overlap by one token, so
 * that every token except the very first is used as a label exactly once.
 */
export function packedCount(numTokens: number, sequenceLength: number): number {
  return Math.ceil(Math.max(0, numTokens - 1) / sequenceLength);
}

export function checkCount(option: string, value: number): void {
  if (!(Number.isInteger(value) && value > 0))
    throw new ProgramError('badOption', `${option} must be a positive integer, not ${textOf(value)}`);
}
