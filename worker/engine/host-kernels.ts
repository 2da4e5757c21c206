import { hostKernelsWasm } from './generated/host-kernels.ts';

/*
 * Arithmetic on weights in host memory. It uses WebAssembly with SIMD, so that exporting a model does not need XLA.
 * Values are copied through the WebAssembly memory in tiles that fit in the CPU cache. The results do not depend on how
 * a tensor is divided among calls and threads.
 */

type Round = (values: number, halves: number, count: number, random: number) => void;
type Nf4Kernel = (values: number, blocks: number, table: number, maxima: number, codes: number) => void;
type DecodeRow = (codes: number, table: number, scales: number, values: number, count: number, block: number) => void;
type TransposeTile = (source: number, rows: number, columns: number, pitchBytes: number, target: number) => void;

interface Kernels {
  memory: { buffer: ArrayBuffer; grow: (pages: number) => void };
  fromBfloat16: (halves: number, values: number, count: number) => void;
  largestMasked: (halves: number, count: number, mask: number) => number;
  randomBits: (values: number, bits: number, count: number, seed: number) => void;
  toBfloat16: Round;
  toFloat16: Round;
  quantize: Nf4Kernel;
  dequantize: Nf4Kernel;
  quantizeRow: (values: number, count: number, codes: number, maxCode: number, minMaximum: number) => number;
  decodeBytes: DecodeRow;
  decodeNibbles: DecodeRow;
  transposeWords: TransposeTile;
  transposeHalves: TransposeTile;
  addLowRank: (
    values: number,
    left: number,
    right: number,
    rank: number,
    columns: number,
    strideBytes: number,
    scale: number,
  ) => void;
}

/** Node's type declarations lack `WebAssembly`. */
declare const WebAssembly: {
  Module: new (bytes: Uint8Array) => object;
  Instance: new (module: object) => { exports: Kernels };
};

export const pageBytes = 65_536;
const tileElements = 4096;
let instance: Kernels | undefined;

/** This thread's kernels, with at least `bytes` of memory. A later call may overwrite or detach that memory. */
export function kernelsWith(bytes: number): Kernels {
  instance ??= new WebAssembly.Instance(new WebAssembly.Module(Buffer.from(hostKernelsWasm, 'base64'))).exports;
  const missingBytes = bytes - instance.memory.buffer.byteLength;
  if (missingBytes > 0) instance.memory.grow(Math.ceil(missingBytes / pageBytes));
  return instance;
}

const padded = (count: number) => Math.ceil(count / 8) * 8;

function conversionTiles() {
  const kernels = kernelsWith(10 * tileElements);
  const floats = new Float32Array(kernels.memory.buffer, 0, tileElements);
  return { kernels, floats, bits: new Uint16Array(floats.buffer, floats.byteLength, tileElements) };
}

/** Converts bfloat16 bits to float32. Returns the part of `target` that was written. */
export function widenBfloat16(
  halves: Uint16Array,
  target: Float32Array = new Float32Array(halves.length),
): Float32Array {
  const { kernels, floats, bits } = conversionTiles();
  for (let first = 0; first < halves.length; first += tileElements) {
    const part = halves.subarray(first, first + tileElements);
    bits.set(part);
    kernels.fromBfloat16(bits.byteOffset, floats.byteOffset, padded(part.length));
    target.set(floats.subarray(0, part.length), first);
  }
  return target.subarray(0, halves.length);
}

/** Masks the exponent of a bfloat16 or of a float32's upper 16 bits. Infinity and NaN have all exponent bits set. */
const exponentBits = 0x7f80;
const scannedHalves = 8192;

/** Whether no value is NaN or infinite. A Uint16Array holds the bits of bfloat16 values. */
export function areFinite(values: Float32Array | Uint16Array): boolean {
  const kernels = kernelsWith(2 * scannedHalves);
  const tile = new Uint16Array(kernels.memory.buffer, 0, scannedHalves);
  const halves = new Uint16Array(values.buffer, values.byteOffset, values.byteLength / 2);
  const mask = values instanceof Uint16Array ? exponentBits * 0x1_0001 : exponentBits << 16;
  for (let first = 0; first < halves.length; first += scannedHalves) {
    const part = halves.subarray(first, first + scannedHalves);
    tile.set(part);
    tile.fill(0, part.length);
    if (kernels.largestMasked(0, scannedHalves, mask) === exponentBits) return false;
  }
  return true;
}

export type HalfType = 'bfloat16' | 'float16';

/**
 * Rounds float32 values to `dtype`, to nearest with ties to even, like PyTorch. The resulting bits are written to
 * `halves`, which may share memory with `values`.
 * @param seed enables stochastic rounding (Gupta et al., 2015), which picks the nearer neighbor more often. The random
 * number for `values[i]` is a hash of its bits and of `seed + i`.
 */
export function roundToHalves(
  values: Float32Array,
  dtype: HalfType,
  halves: Uint16Array = new Uint16Array(values.length),
  seed?: number,
): Uint16Array {
  const { kernels, floats, bits } = conversionTiles();
  const round = dtype === 'bfloat16' ? kernels.toBfloat16 : kernels.toFloat16;
  const randomAt = seed === undefined ? 0 : bits.byteOffset + bits.byteLength;
  for (let first = 0; first < values.length; first += tileElements) {
    const part = values.subarray(first, first + tileElements);
    floats.set(part);
    if (seed !== undefined) kernels.randomBits(floats.byteOffset, randomAt, padded(part.length), seed + first);
    round(floats.byteOffset, bits.byteOffset, padded(part.length), randomAt);
    halves.set(bits.subarray(0, part.length), first);
  }
  return halves;
}

/** The matrix `scale · left · right`, where `left` is `[rows, rank]` and `right` is `[rank, columns]`. */
export interface LowRankUpdate {
  left: Float32Array;
  right: Float32Array;
  rank: number;
  scale: number;
}

const rowsPerTile = 4;

/** Adds a low-rank update to `values`, a `[rows, columns]` matrix. Products are summed in float32, in a fixed order. */
export function addLowRank(values: Float32Array, { left, right, rank, scale }: LowRankUpdate): void {
  const columns = right.length / rank;
  // Pad the stride, because rows that are a power of two apart would compete for the same CPU cache set.
  const stride = padded(columns) + 16;
  const tileAt = rank * stride;
  const leftAt = tileAt + rowsPerTile * stride;
  const kernels = kernelsWith(4 * (leftAt + rowsPerTile * rank));
  const memory = new Float32Array(kernels.memory.buffer);
  const rowsOf = (matrix: Float32Array, first: number, count: number) =>
    Array.from({ length: count }, (_, row) => matrix.subarray((first + row) * columns, (first + row + 1) * columns));

  rowsOf(right, 0, rank).forEach((row, at) => memory.set(row, at * stride));
  const rowCount = values.length / columns;
  for (let first = 0; first < rowCount; first += rowsPerTile) {
    const rows = rowsOf(values, first, Math.min(rowsPerTile, rowCount - first));
    rows.forEach((row, at) => memory.set(row, tileAt + at * stride));
    memory.set(left.subarray(first * rank, (first + rows.length) * rank), leftAt);
    kernels.addLowRank(4 * tileAt, 4 * leftAt, 0, rank, padded(columns), 4 * stride, scale);
    rows.forEach((row, at) => row.set(memory.subarray(tileAt + at * stride, tileAt + at * stride + columns)));
  }
}
