import { createHash, type Hash } from 'node:crypto';
import { crc32 } from 'node:zlib';
import { type Fill, initializeTensor } from '../../engine/fill.ts';
import { addLowRank, type HalfType, type LowRankUpdate, roundToHalves } from '../../engine/host-kernels.ts';
import { dequantizeNf4, quantizeNf4, transposeMatrix } from '../../engine/nf4.ts';
import { allFinite } from '../../engine/tensor.ts';
import type { StateTensor } from '../../graph/saved-model.ts';
import { type Piece, placePiece } from '../pieces.ts';
import { rangeOf } from '../shards.ts';
import { blockBytes, byteChunks } from '../state-buffer.ts';

/** An operation whose time grows with the size of a tensor. Its arrays should be in shared memory, or are copied. */
export type Task =
  | { kind: 'sha256' }
  /** Adds the first `bytes` to the hash `id`, which this thread keeps until `isLast`. */
  | { kind: 'hashFile'; id: string; bytes: number; isLast: boolean }
  | { kind: 'crc32' }
  | { kind: 'addLowRank'; update: LowRankUpdate }
  | { kind: 'roundToNf4' }
  /** Overwrites the first half of the values with their bits. */
  | { kind: 'roundToHalves'; dtype: HalfType; seed: number | undefined }
  | { kind: 'allFinite' }
  | { kind: 'fill'; fill: Fill }
  | { kind: 'transpose'; values: Float32Array; rows: number; window?: number }
  | { kind: 'quantize'; values: Float32Array }
  | { kind: 'place'; piece: Piece };

export interface TaskResults {
  /** Of each block, in hexadecimal and concatenated. */
  sha256: string;
  /** Of each block, separated by commas. */
  crc32: string;
  /** In hexadecimal, if `isLast`. */
  hashFile: string | undefined;
  addLowRank: undefined;
  roundToNf4: undefined;
  /** Whether a result is an infinity of float16. */
  roundToHalves: boolean;
  allFinite: boolean;
  fill: undefined;
  transpose: undefined;
  quantize: undefined;
  place: undefined;
}

const fileHashes = new Map<string, Hash>();
const float16Infinities = [0x7c00, 0xfc00];

export function runTask(task: Task, tensor: StateTensor): TaskResults[Task['kind']] {
  const { data } = tensor;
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
      return void addLowRank(data, task.update);
    case 'roundToNf4':
      return void dequantizeNf4(quantizeNf4(data), data);
    case 'roundToHalves': {
      const halves = new Uint16Array(data.buffer, data.byteOffset, data.length);
      roundToHalves(data, task.dtype, halves, task.seed);
      return task.dtype === 'float16' && float16Infinities.some((bits) => halves.includes(bits));
    }
    case 'allFinite':
      return allFinite(data);
    case 'fill':
      return void initializeTensor(data, task.fill, rangeOf(tensor).first);
    case 'transpose':
      return void transposeMatrix(task.values, task.rows, data, task.window);
    case 'quantize':
      data.set(quantizeNf4(task.values));
      return undefined;
    case 'place':
      placePiece(task.piece, tensor);
      return undefined;
  }
}
