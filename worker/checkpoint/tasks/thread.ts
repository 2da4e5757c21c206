import { parentPort } from 'node:worker_threads';
import { type PackedTensor, unpackTensor } from '../state-buffer.ts';
import { runTask, type Task } from './task.ts';

parentPort?.on('message', ({ task, tensor }: { task: Task; tensor: PackedTensor }) => {
  parentPort?.postMessage(runTask(task, unpackTensor(tensor)));
});
