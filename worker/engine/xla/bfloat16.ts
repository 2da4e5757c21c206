import { roundToHalves, widenBfloat16 } from '../host-kernels.ts';

/** Rounds to the nearest bfloat16, ties to even. */
export function toBfloat16(values: Float32Array): Uint16Array {
  return roundToHalves(values, 'bfloat16');
}

/** Returns the start of `target`. */
export function fromBfloat16(
  halves: Uint16Array,
  target: Float32Array = new Float32Array(halves.length),
): Float32Array {
  return widenBfloat16(halves, target);
}
