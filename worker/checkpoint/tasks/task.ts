import { createHash } from 'node:crypto';
import { type Fill, initializeTensor } from '../../engine/fill.ts';
import { allFinite } from '../../engine/tensor.ts';
import { blockBytes, byteChunks } from '../state-buffer.ts';

/** An operation whose time grows with the size of a tensor. */
export type Task = { kind: 'sha256' } | { kind: 'allFinite' } | { kind: 'fill'; fill: Fill; first: number };

export interface TaskResults {
  /** Of each block, in hexadecimal and concatenated. */
  sha256: string;
  allFinite: boolean;
  fill: undefined;
}

export function runTask(task: Task, data: Float32Array): TaskResults[Task['kind']] {
  switch (task.kind) {
    case 'sha256':
      return byteChunks(data, blockBytes)
        .map((block) => createHash('sha256').update(block).digest('hex'))
        .join('');
    case 'allFinite':
      return allFinite(data);
    case 'fill':
      return void initializeTensor(data, task.fill, task.first);
  }
}
