import { crc32 } from 'node:zlib';
import { fromBfloat16, toBfloat16 } from '../engine/xla/bfloat16.ts';

/*
 * Trained weights are rounded stochastically (Gupta et al., 2015), because most updates of a fine-tuning are smaller
 * than half the spacing of bfloat16. Rounding to nearest would restore the pretrained value and lose them. Stochastic
 * rounding keeps each update in expectation, and leaves a value unchanged if the type can represent it.
 */

export type HalfType = 'bfloat16' | 'float16';

/** Rounds to nearest, ties to even, like PyTorch. Returns the bits. */
export function roundToNearest(values: Float32Array, dtype: HalfType): Uint16Array {
  return dtype === 'bfloat16' ? toBfloat16(values) : new Uint16Array(new Float16Array(values).buffer);
}

/** Whether `dtype` represents all values exactly. */
export function isRepresentable(values: Float32Array, dtype: HalfType): boolean {
  const halves = roundToNearest(values, dtype);
  const rounded = dtype === 'bfloat16' ? fromBfloat16(halves) : new Float16Array(halves.buffer);
  return values.every((value, at) => Object.is(value, rounded[at]));
}

/** Where values are in a model. With the values, it determines the random numbers, so that exports repeat. */
export interface Position {
  tensor: string;
  /** The index of the first value in the flattened tensor. */
  first: number;
}

/** Rounds each value to one of its two neighbours, with a probability that grows with its closeness. Returns bits. */
export function roundStochastically(values: Float32Array, dtype: HalfType, { tensor, first }: Position): Uint16Array {
  const words = new Int32Array(values.buffer, values.byteOffset, values.length);
  const seed = crc32(tensor) + first;
  return dtype === 'bfloat16' ? stochasticBfloat16(words, seed) : stochasticFloat16(values, words, seed);
}

const magnitudeMask = 0x7fff_ffff;
const largestBfloat16 = 0x7f7f_0000;

/** A bfloat16 is the upper half of a float32, so 16 random bits carry into it with the right probability. */
function stochasticBfloat16(words: Int32Array, seed: number): Uint16Array {
  const halves = new Uint16Array(words.length);
  for (let at = 0; at < words.length; at++) {
    const word = words[at]!;
    const hasFiniteNeighbours = (word & magnitudeMask) <= largestBfloat16;
    if (hasFiniteNeighbours) halves[at] = (word + (randomBits(seed + at, word) >>> 16)) >>> 16;
    else halves[at] = toBfloat16(new Float32Array(words.buffer, words.byteOffset + 4 * at, 1))[0]!;
  }
  return halves;
}

function stochasticFloat16(values: Float32Array, words: Int32Array, seed: number): Uint16Array {
  const rounded = new Float16Array(values);
  const halves = new Uint16Array(rounded.buffer);
  for (let at = 0; at < values.length; at++) {
    const value = values[at]!;
    const nearest = rounded[at]!;
    if (nearest === value || !Number.isFinite(nearest)) continue;
    // Consecutive bit patterns are neighbours, in order of magnitude.
    halves[at]! += Math.abs(nearest) < Math.abs(value) ? 1 : -1;
    const probabilityOfOther = (value - nearest) / (rounded[at]! - nearest);
    if (randomBits(seed + at, words[at]!) / 2 ** 32 >= probabilityOfOther) rounded[at] = nearest;
  }
  return halves;
}

/** 32 bits from MurmurHash3's finalizer. The value takes part, so that each stage of a recipe gets other numbers. */
function randomBits(counter: number, word: number): number {
  let hash = Math.imul(counter, 0x9e37_79b1) ^ word;
  hash = Math.imul(hash ^ (hash >>> 16), 0x85eb_ca6b);
  hash = Math.imul(hash ^ (hash >>> 13), 0xc2b2_ae35);
  return (hash ^ (hash >>> 16)) >>> 0;
}
