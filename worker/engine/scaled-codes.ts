import { areFinite, kernelsWith } from './host-kernels.ts';

/*
 * FP8 and MXFP4 store each element of a matrix as a small float, called a code. Each block of codes shares one scale.
 * The element types are defined in the OCP Microscaling Formats Specification 1.0.
 */

/** `e2m1` packs two codes into a byte. The first code is in the low four bits. */
export type CodeType = 'e4m3' | 'e2m1';

export const codesPerByte = { e4m3: 1, e2m1: 2 } as const;

/** Decodes a float with a sign bit, a biased exponent and a mantissa. Neither FP8 nor FP4 has infinities. */
function smallFloat(code: number, exponentBits: number, mantissaBits: number): number {
  const sign = code >> (exponentBits + mantissaBits) ? -1 : 1;
  const exponent = (code >> mantissaBits) % 2 ** exponentBits;
  const fraction = (code % 2 ** mantissaBits) / 2 ** mantissaBits;
  const bias = 2 ** (exponentBits - 1) - 1;
  return sign * (exponent === 0 ? 2 * fraction : 1 + fraction) * 2 ** (exponent - bias);
}

const ofEachByte = (valuesOf: (byte: number) => number[]) =>
  Float32Array.from(Array.from({ length: 256 }, (_, byte) => valuesOf(byte)).flat());

const tables = {
  e4m3: ofEachByte((byte) => [byte % 128 === 127 ? Number.NaN : smallFloat(byte, 4, 3)]),
  e2m1: ofEachByte((byte) => [smallFloat(byte % 16, 2, 1), smallFloat(byte >> 4, 2, 1)]),
  e8m0: ofEachByte((byte) => [byte === 255 ? Number.NaN : 2 ** (byte - 127)]),
};

export function fromE8m0(bytes: Uint8Array, scales: Float32Array): void {
  for (let at = 0; at < bytes.length; at++) scales[at] = tables.e8m0[bytes[at]!]!;
}

/** Quantized rows of a matrix, or of a stack of matrices. */
export interface ScaledCodes {
  type: CodeType;
  codes: Uint8Array;
  columns: number;
  /** The number of columns that share one scale. The last block of a row may have fewer. */
  blockColumns: number;
  scales: Float32Array;
  /** For each row, the index in `scales` of the row's first scale. */
  firstScales: Int32Array;
}

/** Rows are decoded in tiles of about 64 KiB, so that a tile stays in the CPU cache until it is copied out. */
const tileElements = 2 ** 14;
/** Spare bytes after each array, because the kernels read and write whole SIMD vectors. */
const slackBytes = 16;

/**
 * Multiplies each code by its scale, and writes the product to `values`, rounded once to float32.
 * @returns whether all values are finite
 */
export function dequantizeCodes(source: ScaledCodes, values: Float32Array): boolean {
  const { type, codes, columns, blockColumns, scales, firstScales } = source;
  const rowBytes = columns / codesPerByte[type];
  const rowsPerTile = Math.ceil(tileElements / columns);
  const scalesAt = tables[type].byteLength;
  const valuesAt = scalesAt + scales.byteLength;
  const codesAt = valuesAt + 4 * rowsPerTile * columns + slackBytes;
  const kernels = kernelsWith(codesAt + rowsPerTile * rowBytes + slackBytes);
  const decode = type === 'e4m3' ? kernels.decodeBytes : kernels.decodeNibbles;
  const floats = new Float32Array(kernels.memory.buffer);
  const bytes = new Uint8Array(kernels.memory.buffer);
  floats.set(tables[type]);
  floats.set(scales, scalesAt / 4);

  for (let first = 0; first < firstScales.length; first += rowsPerTile) {
    const rows = Math.min(rowsPerTile, firstScales.length - first);
    bytes.set(codes.subarray(first * rowBytes, (first + rows) * rowBytes), codesAt);
    for (let row = 0; row < rows; row++) {
      const ofRow = scalesAt + 4 * firstScales[first + row]!;
      decode(codesAt + row * rowBytes, 0, ofRow, valuesAt + 4 * row * columns, columns, blockColumns);
    }
    values.set(floats.subarray(valuesAt / 4, valuesAt / 4 + rows * columns), first * columns);
  }
  return areFinite(values);
}
