import { createHash, type Hash } from 'node:crypto';
import { crc32 } from 'node:zlib';
import { type Fill, initializeTensor } from '../../engine/fill.ts';
import {
  addLowRank,
  areFinite,
  type HalfType,
  type LowRankUpdate,
  roundToHalves,
  widenBfloat16,
} from '../../engine/host-kernels.ts';
import { dequantizeNf4, quantizeNf4 } from '../../engine/nf4.ts';
import { type QuantizedMatrix, quantize } from '../../engine/quantized-matrix.ts';
import { dequantizeCodes, type ScaledCodes } from '../../engine/scaled-codes.ts';
import type { Floats } from '../../engine/tensor.ts';
import { transposeMatrix } from '../../engine/transpose.ts';
import type { HostTensor } from '../../graph/saved-model.ts';
import { type Piece, placePiece } from '../pieces.ts';
import { rangeOf } from '../shards.ts';
import { blockBytes, byteChunks, floatsIn } from '../state-buffer.ts';

/**
 * A slow operation on a tensor. If a task runs on another thread, the task's arrays are copied to that thread. Arrays
 * in shared memory need no copy.
 */
export type Task =
  | { kind: 'sha256' }
  /** Feeds the first `bytes` bytes of the tensor to the running hash `id`. `isLast` finishes the hash. */
  | { kind: 'hashFile'; id: string; bytes: number; isLast: boolean }
  | { kind: 'crc32' }
  | { kind: 'addLowRank'; update: LowRankUpdate }
  | { kind: 'roundToNf4' }
  | { kind: 'dequantize'; source: ScaledCodes }
  | ({ kind: 'roundToHalves' } & Rounding)
  | { kind: 'allFinite' }
  | { kind: 'fill'; fill: Fill }
  | ({ kind: 'convert' } & Conversion)
  | { kind: 'place'; piece: Piece };

/** A task that writes `values` to a tensor, converted to the tensor's dtype. */
export interface Conversion {
  values: Floats;
  transposes?: { rows: number; window?: number } | undefined;
  /** If set, the values are a part of this matrix. They are quantized, and written to the start of the tensor. */
  quantizes?: QuantizedMatrix;
}

/** A task that adds `update` to a tensor and rounds to 16 bits. The results overwrite the start of the tensor. */
interface Rounding {
  update: LowRankUpdate | undefined;
  dtype: HalfType;
  seed: number | undefined;
}

export interface TaskResults {
  /** The SHA-256 of each `blockBytes` block of the tensor, in hexadecimal and concatenated. */
  sha256: string;
  /** The CRC-32 of each `blockBytes` block of the tensor, separated by commas. */
  crc32: string;
  /** The file's digest in hexadecimal, if `isLast`. */
  hashFile: string | undefined;
  addLowRank: undefined;
  roundToNf4: undefined;
  /** Whether all results are finite. */
  dequantize: boolean;
  /** Whether any value became infinite in float16. */
  roundToHalves: boolean;
  allFinite: boolean;
  fill: undefined;
  convert: undefined;
  place: undefined;
}

const fileHashes = new Map<string, Hash>();
const float16Infinities = [0x7c00, 0xfc00];

/**
 * Runs a task on `tensor`. Most tasks need a float32 tensor. The tasks `convert`, `roundToHalves` and `place`, and the
 * checksum tasks, also accept a bfloat16 tensor.
 */
export function runTask(task: Task, tensor: HostTensor): TaskResults[Task['kind']] {
  const data = tensor.data as Float32Array;
  switch (task.kind) {
    case 'sha256':
      return byteChunks(data, blockBytes)
        .map((block) => createHash('sha256').update(block).digest('hex'))
        .join('');
    case 'crc32':
      return byteChunks(data, blockBytes)
        .map((block) => crc32(block))
        .join();
    case 'hashFile': {
      const hash = fileHashes.get(task.id) ?? createHash('sha256');
      fileHashes.set(task.id, hash.update(new Uint8Array(data.buffer, data.byteOffset, task.bytes)));
      if (!task.isLast) return undefined;
      fileHashes.delete(task.id);
      return hash.digest('hex');
    }
    case 'addLowRank':
      addLowRank(data, task.update);
      return undefined;
    case 'roundToNf4':
      return void dequantizeNf4(quantizeNf4(data), data);
    case 'dequantize':
      return dequantizeCodes(task.source, data);
    case 'roundToHalves':
      return roundInPlace(tensor.data, task);
    case 'allFinite':
      return areFinite(data);
    case 'fill':
      return void initializeTensor(data, task.fill, rangeOf(tensor).first);
    case 'convert':
      convert(task, tensor.data);
      return undefined;
    case 'place':
      placePiece(task.piece, tensor);
      return undefined;
  }
}

/** Tensors are rounded in pieces of this size (512 KiB of float32), so that each piece stays in the CPU cache. */
const bandElements = 2 ** 17;

function roundInPlace(values: Floats, { update, dtype, seed }: Rounding): boolean {
  const halves = new Uint16Array(values.buffer, values.byteOffset, values.length);
  const columns = update ? update.right.length / update.rank : 1;
  const length = Math.min(values.length, columns * Math.ceil(bandElements / columns));
  const floats = new Float32Array(length);
  for (let first = 0; first < values.length; first += length) {
    const band = floats.subarray(0, values.length - first);
    cast(values.subarray(first, first + length), band);
    if (update) addLowRank(band, { ...update, left: update.left.subarray((first / columns) * update.rank) });
    roundToHalves(band, dtype, halves.subarray(first), seed === undefined ? undefined : seed + first);
  }
  return dtype === 'float16' && float16Infinities.some((bits) => halves.includes(bits));
}

function convert({ values, transposes, quantizes }: Conversion, target: Floats): void {
  if (!transposes && !quantizes) return cast(values, target);
  const typed = inTypeOf(target, values);
  if (!quantizes) return void transposeMatrix(typed, transposes!.rows, target, transposes!.window);
  const ordered = transposes ? transposeMatrix(typed, transposes.rows) : typed;
  target.set(quantize(quantizes, ordered as Float32Array));
}

function cast(values: Floats, target: Floats): void {
  if (values instanceof Uint16Array && target instanceof Float32Array) widenBfloat16(values, target);
  else if (values instanceof Float32Array && target instanceof Uint16Array) roundToHalves(values, 'bfloat16', target);
  else target.set(values);
}

/**
 * `inTypeOf` reuses this buffer across calls. A new buffer would cause page faults, which take longer than the type
 * conversion itself.
 */
let scratch = new WeakRef(new ArrayBuffer());

/** Converts `values` to the type of `target`. The result is valid until the next call. */
function inTypeOf(target: Floats, values: Floats): Floats {
  if (values.BYTES_PER_ELEMENT === target.BYTES_PER_ELEMENT) return values;
  const spare = scratch.deref();
  const buffer = spare && spare.byteLength >= 4 * values.length ? spare : new ArrayBuffer(4 * values.length);
  scratch = new WeakRef(buffer);
  const typed = floatsIn(buffer, 0, values.length, target instanceof Uint16Array);
  cast(values, typed);
  return typed;
}
