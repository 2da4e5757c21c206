import { once } from 'node:events';
import { availableParallelism } from 'node:os';
import { Worker } from 'node:worker_threads';
import type { StateTensor } from '../../graph/saved-model.ts';
import { packTensor, smallStateBytes, totalBytes } from '../state-buffer.ts';
import { runTask, type Task, type TaskResults } from './task.ts';

/** Eight threads hash faster than most storage writes. */
const maxThreads = 8;
const minBytesPerThread = 256 << 20;
const idleTimeoutMs = 5000;

const idleThreads = new Map<Worker, NodeJS.Timeout>();

/**
 * Runs one task per tensor on a thread pool, and returns the results in order. Uses the calling thread if the tensors
 * are small in total, and for those that are not in shared memory.
 */
export async function runTasks<S extends StateTensor, T extends Task>(
  tensors: readonly S[],
  taskOf: (tensor: S) => T,
): Promise<TaskResults[T['kind']][]> {
  type Result = TaskResults[T['kind']];
  const bytes = totalBytes(tensors);
  if (bytes <= smallStateBytes) return tensors.map((tensor) => runTask(taskOf(tensor), tensor.data) as Result);
  const results: Result[] = [];
  // Largest first, so that the threads finish together.
  const queue = [...tensors.entries()].sort(([, a], [, b]) => b.data.length - a.data.length).values();
  const drain = async () => {
    const thread = acquire();
    for (const [index, tensor] of queue) {
      if (!(tensor.data.buffer instanceof SharedArrayBuffer)) {
        results[index] = runTask(taskOf(tensor), tensor.data) as Result;
        continue;
      }
      thread.postMessage({ task: taskOf(tensor), tensor: packTensor(tensor) });
      [results[index]] = (await once(thread, 'message')) as [Result];
    }
    release(thread);
  };
  const threads = Math.min(maxThreads, availableParallelism(), tensors.length, Math.ceil(bytes / minBytesPerThread));
  await Promise.all(Array.from({ length: threads }, drain));
  return results;
}

function acquire(): Worker {
  const [thread = new Worker(new URL('./thread.ts', import.meta.url), { name: 'tensor tasks' })] = idleThreads.keys();
  clearTimeout(idleThreads.get(thread));
  idleThreads.delete(thread);
  thread.ref();
  return thread;
}

function release(thread: Worker): void {
  const terminate = () => {
    idleThreads.delete(thread);
    void thread.terminate();
  };
  thread.unref();
  idleThreads.set(thread, setTimeout(terminate, idleTimeoutMs).unref());
}
