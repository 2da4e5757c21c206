import { randomUUID } from 'node:crypto';
import { availableParallelism } from 'node:os';
import type { Floats } from '../../engine/tensor.ts';
import type { HostTensor } from '../../graph/saved-model.ts';
import type { ReadableFile } from '../../io/storage/readable-file.ts';
import { Thread } from '../../io/thread-calls.ts';
import { chunkBytes, type PackedTensor, packTensor, smallStateBytes, totalBytes } from '../state-buffer.ts';
import { runTask, type Task, type TaskResults } from './task.ts';

/** More threads would not help, because 8 threads already hash data faster than most storage can write it. */
export const maxThreads = 8;
const minBytesPerThread = 256 << 20;
const idleTimeoutMs = 5000;
/** The size of one read while hashing a file. S3 splits a read of this size into concurrent requests. */
const hashedBytes = 32 << 20;

type TaskThread = Thread<{ task: Task; tensor: PackedTensor }, unknown>;

const idleThreads = new Map<TaskThread, NodeJS.Timeout>();

export type RunTask = <T extends Task>(task: T, tensor: HostTensor) => Promise<TaskResults[T['kind']]>;

/**
 * Runs one task per tensor on a thread pool, and returns the results in order. If the tensors are small in total, all
 * tasks run on the calling thread. A tensor outside shared memory is also processed on the calling thread.
 */
export async function runTasks<S extends HostTensor, T extends Task>(
  tensors: readonly S[],
  taskOf: (tensor: S) => T,
): Promise<TaskResults[T['kind']][]> {
  const { threads, run } = poolFor(totalBytes(tensors));
  const results: TaskResults[T['kind']][] = [];
  // Start with the largest tensors, so that the threads finish at about the same time.
  const entries = [...tensors.entries()].sort(([, a], [, b]) => b.data.length - a.data.length);
  await drainConcurrently(entries, threads, async (queue) => {
    for (const [index, tensor] of queue) results[index] = await run(taskOf(tensor), tensor);
  });
  return results;
}

/** Returns a function that runs tasks, and the number of threads to use, for tensors of `bytes` in total. */
export function poolFor(bytes: number): { run: RunTask; threads: number } {
  const run = async (task: Task, tensor: HostTensor): Promise<unknown> => {
    if (bytes <= smallStateBytes || !(tensor.data.buffer instanceof SharedArrayBuffer)) return runTask(task, tensor);
    const thread = acquire();
    const result = await thread.call({ task, tensor: packTensor(tensor) });
    release(thread);
    return result;
  };
  const threads = Math.min(maxThreads, availableParallelism(), Math.ceil(bytes / minBytesPerThread) || 1);
  return { run: run as RunTask, threads };
}

/** Tasks below this size run on the calling thread, because sending them to the pool would take longer. */
const minTaskBytes = 1 << 20;

/** Runs a task on `data`. Uses the thread pool only if `data` is large and in shared memory. */
export function runOnValues<T extends Task>(task: T, data: Floats): Promise<TaskResults[T['kind']]> {
  const { run } = poolFor(data.byteLength < minTaskBytes ? 0 : Infinity);
  return run(task, { name: '', shape: [data.length], data });
}

const spareBuffers: WeakRef<SharedArrayBuffer>[] = [];

/** Lends a shared buffer of at least `bytes`. Buffers are reused, because V8 is slow to free shared memory. */
export function borrowShared(bytes: number): { buffer: SharedArrayBuffer } & Disposable {
  const spare = spareBuffers.pop()?.deref();
  const buffer = spare && spare.byteLength >= bytes ? spare : new SharedArrayBuffer(Math.max(chunkBytes, bytes));
  return { buffer, [Symbol.dispose]: () => void spareBuffers.push(new WeakRef(buffer)) };
}

/** The SHA-256 of a file, in hexadecimal. One thread of the pool computes it, unless the file is small. */
export async function hashFile(file: ReadableFile, onRead: (bytes: number) => void): Promise<string> {
  using borrowed = borrowShared(hashedBytes);
  const data = new Float32Array(borrowed.buffer);
  const tensor = { name: '', shape: [data.length], data };
  const thread = file.bytes > smallStateBytes ? acquire() : undefined;
  using _ = { [Symbol.dispose]: () => thread && release(thread) };
  const id = randomUUID();
  for (let offset = 0; ; offset += hashedBytes) {
    const bytes = await file.read(offset, new Uint8Array(data.buffer, 0, Math.min(hashedBytes, file.bytes - offset)));
    const task = { kind: 'hashFile', id, bytes, isLast: offset + hashedBytes >= file.bytes } as const;
    const digest = thread ? await thread.call({ task, tensor: packTensor(tensor) }) : runTask(task, tensor);
    onRead(bytes);
    if (task.isLast) return digest as string;
  }
}

/**
 * Calls `work` for each item, with up to `count` concurrent calls, and yields the results in order. Each call gets a
 * `slot` from 0 to `count - 1`. A slot is reused only after the consumer has taken that call's result and asked for the
 * next result. The generator waits for all calls before it ends.
 */
export async function* mapInOrder<T, R>(
  items: Iterable<T>,
  count: number,
  work: (item: T, slot: number) => Promise<R>,
): AsyncGenerator<R> {
  const pending: Promise<R>[] = [];
  let started = 0;
  try {
    for (const item of items) {
      const result = work(item, started++ % count);
      // Prevent an unhandled rejection. The error is thrown later, when this result is awaited.
      result.catch(() => {});
      pending.push(result);
      if (pending.length === count) yield await pending.shift()!;
    }
    while (pending.length > 0) yield await pending.shift()!;
  } finally {
    await Promise.allSettled(pending);
  }
}

/**
 * Runs `count` concurrent calls of `drain`, which share one queue of `items`. If a call throws, the queue ends early.
 * The error is rethrown only after all calls have ended, so that no call still writes to a tensor that is then reused.
 */
export async function drainConcurrently<T>(
  items: readonly T[],
  count: number,
  drain: (queue: Iterable<T>) => Promise<void>,
): Promise<void> {
  // `drop(0)` makes the iterator closable. If one loop over the queue throws, the other loops then end too.
  const queue = items.values().drop(0);
  for (const result of await Promise.allSettled(Array.from({ length: count }, () => drain(queue))))
    if (result.status === 'rejected') throw result.reason;
}

function acquire(): TaskThread {
  const [idle] = idleThreads.keys();
  const thread: TaskThread = idle ?? new Thread(new URL('./thread.ts', import.meta.url), { name: 'tensor tasks' });
  clearTimeout(idleThreads.get(thread));
  idleThreads.delete(thread);
  thread.worker.ref();
  return thread;
}

function release(thread: TaskThread): void {
  const terminate = () => {
    idleThreads.delete(thread);
    void thread.worker.terminate();
  };
  thread.worker.unref();
  idleThreads.set(thread, setTimeout(terminate, idleTimeoutMs).unref());
}
