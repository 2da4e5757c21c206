import { createHash } from 'node:crypto';
import { type Fill, initializeTensor } from '../../engine/fill.ts';
import { allFinite } from '../../engine/tensor.ts';
import { byteChunks } from '../state-buffer.ts';

/** An operation whose time grows with the size of a tensor. */
export type Task = { kind: 'sha256' } | { kind: 'allFinite' } | { kind: 'fill'; fill: Fill };

export interface TaskResults {
  /** In hexadecimal. */
  sha256: string;
  allFinite: boolean;
  fill: undefined;
}

export function runTask(task: Task, data: Float32Array): TaskResults[Task['kind']] {
  switch (task.kind) {
    case 'sha256':
      return byteChunks(data)
        .reduce((hash, chunk) => hash.update(chunk), createHash('sha256'))
        .digest('hex');
    case 'allFinite':
      return allFinite(data);
    case 'fill':
      return void initializeTensor(data, task.fill);
  }
}
