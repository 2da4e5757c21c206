import type { IndexedDataset } from '../../program/define.ts';
import { ProgramError, textOf } from '../../program/program-error.ts';

/** A sample for next-token prediction. Both arrays are `[sequenceLength]`. */
export interface TokenSequence {
  /** Token ids. */
  x: Int32Array;
  /** The token that follows each, or -100 if it has no label. */
  y: Int32Array;
}

export interface SequenceDataset extends IndexedDataset {
  /** Returns the sequence at a zero-based index. */
  getItem: (index: number) => Promise<TokenSequence>;
}

const ignoreIndex = -100;

/**
 * @param tokens at most `sequenceLength + 1` ids; fewer are padded on the right
 * @param promptLength leading tokens that are not labels
 */
export function toSequence(
  tokens: Uint16Array | Uint32Array,
  sequenceLength: number,
  padId = 0,
  promptLength = 0,
): TokenSequence {
  const x = new Int32Array(sequenceLength).fill(padId);
  const y = new Int32Array(sequenceLength).fill(ignoreIndex);
  x.set(tokens.subarray(0, sequenceLength));
  y.set(tokens.subarray(1));
  y.fill(ignoreIndex, 0, Math.max(0, promptLength - 1));
  return { x, y };
}

/** Packed sequences overlap by one token, so that every token but the first is a label exactly once. */
export function packedCount(numTokens: number, sequenceLength: number): number {
  return Math.ceil(Math.max(0, numTokens - 1) / sequenceLength);
}

export function checkSequenceLength(length: number): void {
  if (!(Number.isInteger(length) && length > 0))
    throw new ProgramError('badBatch', `sequenceLength must be a positive integer, not ${textOf(length)}`);
}
