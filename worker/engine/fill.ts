import { generator } from './random.ts';
import { fillUniform } from './uniform.ts';
import { toNormal } from './ziggurat.ts';

/** Uniform in mean ± scale, or normal with a standard deviation of `scale`, truncated at `limit` times that. */
export interface Distribution {
  mean: number;
  scale: number;
  limit?: number;
}

/** A constant or a seeded distribution. Any thread computes the same values from it. */
export type Fill = number | (Distribution & { key: readonly [number, number] });

/** The initial values of a tensor. */
export type Initialization = Fill | (() => Float32Array);

export function initializeTensor(target: Float32Array, initialization: Initialization): Float32Array {
  if (typeof initialization === 'function') target.set(initialization());
  else if (initialization === 0) clear(target);
  else if (typeof initialization === 'number') target.fill(initialization);
  else {
    const { mean, scale, limit, key } = initialization;
    fillUniform(limit === undefined ? { key, min: mean - scale, width: 2 * scale } : { key, min: 0, width: 1 }, target);
    if (limit !== undefined) toNormal(target, mean, scale, limit, generator(...key));
  }
  return target;
}

const zeros = Buffer.alloc(64 << 10);

/** Writes only to nonzero blocks, because pages that were never written are not resident. */
function clear({ buffer, byteOffset, byteLength }: Float32Array): void {
  for (let at = 0; at < byteLength; at += zeros.length) {
    const block = new Uint8Array(buffer, byteOffset + at, Math.min(zeros.length, byteLength - at));
    if (!zeros.equals(block)) block.fill(0);
  }
}
