import { blockSizeOf, packedRuns, type QuantizedMatrix, quantize } from './quantized-matrix.ts';
import { fillUniform, generator } from './random.ts';
import { elementsOf } from './tensor.ts';

/**
 * A distribution for initializing a tensor. If `limit` is set, it is a normal distribution with standard deviation
 * `scale`, truncated at `limit` standard deviations. Otherwise it is uniform between `mean` − `scale` and `mean` +
 * `scale`.
 */
export interface Distribution {
  mean: number;
  scale: number;
  limit?: number;
}

type SeededDistribution = Distribution & { key: readonly [number, number] };

/** A quantized matrix. `values` describes its values before quantization, in the order `[outputs, inputs]`. */
interface QuantizedFill {
  quantized: QuantizedMatrix;
  values: Fill;
}

/** A serializable description of a tensor's values. Every thread computes the same values from it. */
export type Fill = number | SeededDistribution | QuantizedFill;

export type Initialization = Fill | (() => Float32Array);

/** Fills `target` with a slice of a tensor's initial values, starting at flat index `first`. */
export function initializeTensor(target: Float32Array, initialization: Initialization, first = 0): Float32Array {
  if (typeof initialization === 'function') target.set(initialization().subarray(first, first + target.length));
  else if (initialization === 0) clear(target);
  else if (typeof initialization === 'number') target.fill(initialization);
  else if ('quantized' in initialization) fillQuantized(initialization, target, first);
  else {
    const { mean, scale, limit, key } = initialization;
    if (limit === undefined) fillUniform({ key, min: mean - scale, width: 2 * scale }, target, first);
    else fillNormal({ mean, scale, limit, key }, target, first);
  }
  return target;
}

/**
 * A quantized matrix is generated in chunks of about this many elements. A chunk is 256 KiB of floats, so it stays in
 * the CPU cache between sampling and quantization.
 */
const quantizedChunkElements = 2 ** 16;

function fillQuantized({ quantized, values }: QuantizedFill, target: Float32Array, first: number): void {
  const elements = elementsOf(quantized.shape);
  const blockSize = blockSizeOf(quantized);
  const chunk = new Float32Array(blockSize * Math.ceil(quantizedChunkElements / blockSize));
  const end = first + target.length;
  for (let start = 0; start < elements; start += chunk.length) {
    const runs = packedRuns(quantized, start, Math.min(elements, start + chunk.length));
    const held = runs.filter(({ to, length }) => to < end && to + length > first);
    if (held.length === 0) continue;
    const packed = quantize(quantized, initializeTensor(chunk.subarray(0, elements - start), values, start));
    for (const { from, to, length } of held) {
      const words = packed.subarray(from, from + length);
      target.set(words.subarray(Math.max(0, first - to), end - to), Math.max(0, to - first));
    }
  }
}

/** Normal samples are drawn in blocks of this size. Blocks are seeded separately, so any block can be filled alone. */
const normalBlock = 2 ** 14;

function fillNormal(
  { mean, scale, limit, key }: Required<SeededDistribution>,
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

/** Zeroes an array. Skips blocks that are already zero, so that untouched pages take no physical memory. */
function clear({ buffer, byteOffset, byteLength }: Float32Array): void {
  for (let at = 0; at < byteLength; at += zeros.length) {
    const block = new Uint8Array(buffer, byteOffset + at, Math.min(zeros.length, byteLength - at));
    if (!zeros.equals(block)) block.fill(0);
  }
}

/** The constants of Marsaglia and Tsang, "The Ziggurat Method for Generating Random Variables" (2000). */
const strips = 128;
const tailStart = 3.442619855899;
const stripArea = 9.91256303526217e-3;

const density = (x: number) => Math.exp(-0.5 * x * x);

/**
 * The ziggurat method covers the normal density curve with horizontal strips of equal area. This array holds the width
 * of each strip, from bottom to top. The last entry is 0.
 */
const widths = new Float64Array(strips + 1);
widths.set([stripArea / density(tailStart), tailStart]);
for (let strip = 2; strip < strips; strip++) {
  const below = widths[strip - 1] as number;
  widths[strip] = Math.sqrt(-2 * Math.log(stripArea / below + density(below)));
}
const heights = widths.map(density);

/**
 * Converts uniform samples in [0, 1) to normal samples in place, using the ziggurat method. If the distribution is not
 * truncated, 97 % of the samples need only a table lookup.
 * @param limit where to truncate the distribution, in standard deviations
 * @param random draws replacements for rejected samples
 */
function toNormal(samples: Float32Array, mean: number, stddev: number, limit: number, random: () => number): void {
  for (let at = 0; at < samples.length; ) {
    const position = (samples[at] as number) * strips;
    const strip = position | 0;
    let x = (2 * (position - strip) - 1) * (widths[strip] as number);
    if (Math.abs(x) >= (widths[strip + 1] as number)) x = sampleAtEdge(x, strip, random);
    if (Math.abs(x) <= limit) samples[at++] = mean + stddev * x;
    else samples[at] = random();
  }
}

/**
 * The slow path of the ziggurat method, for a sample `x` that may lie outside the density curve. For the bottom strip,
 * draws a new sample from the distribution's tail. For any other strip, returns `x` to accept the sample, or NaN to
 * reject it.
 */
function sampleAtEdge(x: number, strip: number, random: () => number): number {
  if (strip === 0) return Math.sign(x) * tail(random);
  const bottom = heights[strip] as number;
  return bottom + random() * ((heights[strip + 1] as number) - bottom) < density(x) ? x : Number.NaN;
}

function tail(random: () => number): number {
  for (;;) {
    const excess = -Math.log(1 - random()) / tailStart;
    if (-2 * Math.log(1 - random()) > excess * excess) return tailStart + excess;
  }
}
