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

/** @param first the position of `target` in the flattened tensor, whose values do not depend on how it is split */
export function initializeTensor(target: Float32Array, initialization: Initialization, first = 0): Float32Array {
  if (typeof initialization === 'function') target.set(initialization().subarray(first, first + target.length));
  else if (initialization === 0) clear(target);
  else if (typeof initialization === 'number') target.fill(initialization);
  else {
    const { mean, scale, limit, key } = initialization;
    if (limit === undefined) fillUniform({ key, min: mean - scale, width: 2 * scale }, target, first);
    else fillNormal({ mean, scale, limit, key }, target, first);
  }
  return target;
}

/** Rejected samples are replaced from a sequential generator, so each block of this many values has its own. */
const normalBlock = 2 ** 14;

function fillNormal(
  { mean, scale, limit, key }: Required<Exclude<Fill, number>>,
  target: Float32Array,
  first: number,
): void {
  const block = new Float32Array(normalBlock);
  const end = first + target.length;
  for (let start = first - (first % normalBlock); start < end; start += normalBlock) {
    fillUniform({ key, min: 0, width: 1 }, block, start);
    toNormal(block, mean, scale, limit, generator(...key, start));
    target.set(block.subarray(Math.max(0, first - start), end - start), Math.max(0, start - first));
  }
}

const zeros = Buffer.alloc(64 << 10);

/** Writes only to nonzero blocks, because pages that were never written are not resident. */
function clear({ buffer, byteOffset, byteLength }: Float32Array): void {
  for (let at = 0; at < byteLength; at += zeros.length) {
    const block = new Uint8Array(buffer, byteOffset + at, Math.min(zeros.length, byteLength - at));
    if (!zeros.equals(block)) block.fill(0);
  }
}
