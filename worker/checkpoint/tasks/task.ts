import { createHash } from 'node:crypto';
import { crc32 } from 'node:zlib';
import { type Fill, initializeTensor } from '../../engine/fill.ts';
import { quantizeNf4, transposeMatrix } from '../../engine/nf4.ts';
import { allFinite } from '../../engine/tensor.ts';
import type { StateTensor } from '../../graph/saved-model.ts';
import { type Piece, placePiece } from '../pieces.ts';
import { rangeOf } from '../shards.ts';
import { blockBytes, byteChunks } from '../state-buffer.ts';

/** An operation whose time grows with the size of a tensor. Its arrays should be in shared memory, or are copied. */
export type Task =
  | { kind: 'sha256' }
  | { kind: 'crc32' }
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
  allFinite: boolean;
  fill: undefined;
  transpose: undefined;
  quantize: undefined;
  place: undefined;
}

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
