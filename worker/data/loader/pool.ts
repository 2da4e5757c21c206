import { setImmediate } from 'node:timers/promises';
import { getHeapStatistics } from 'node:v8';
import { textOf } from '../../errors/program-error.ts';
import { Thread } from '../../io/thread-calls.ts';
import type { IndexedDataset } from '../../program/define.ts';
import type { OpenRequest } from '../messages.ts';
import type { PreparedBatch } from '../queue.ts';
import { emptyFeeds, firstSamples, perSample } from '../rows.ts';
import type { SkippedSample } from '../sample-error.ts';
import type { BatchIndices, DataPart } from '../samples.ts';
import type { DataScope } from '../scope.ts';
import type { ShardedBatch } from '../shards/sharded-dataset.ts';
import { type Chunk, loadChunk } from './chunk.ts';
import { type LoaderLimits, threadsToAdd } from './sizing.ts';

export interface PoolOptions {
  request: OpenRequest;
  limits: LoaderLimits;
}

/** Which random numbers `validation.data` gets: those of `data`, or its own. */
export interface ValidationDraw {
  stream: 'data' | 'validation';
  /** The calls that have drawn numbers. Each loader thread repeats them, since they may shuffle an array in place. */
  calls: ValidationDraw['stream'][];
}

interface Dispatch {
  /** Absent if no loader thread took the chunk. The calling thread then loads the chunk itself. */
  response?: Promise<LoaderResponse>;
}

export const chunksPerCore = 4;
const intervalMs = 400;
/**
 * The estimated memory that a loader thread uses outside its JavaScript heap. This includes buffers that have not yet
 * been garbage-collected.
 */
const threadOverheadBytes = 192 << 20;

/**
 * Loads chunks (parts of a batch) of indexed datasets. Starts loader threads only if the calling thread is too slow,
 * because each thread costs time and memory: a closure cannot be sent to a thread, so the thread must call the
 * program's `data` function again.
 */
export class LoaderPool {
  readonly cores: number;
  /** Set it before the first batch. */
  validationDraw: ValidationDraw = { calls: [], stream: 'data' };
  readonly #scope: DataScope;
  /** Undefined if no threads may be started. */
  #options: PoolOptions | undefined;
  #threads: LoaderThread[] = [];
  #interval = this.#newInterval();
  #dispatched: Promise<Dispatch> = Promise.resolve({});
  #responded = Promise.withResolvers<void>();

  constructor(scope: DataScope, options?: PoolOptions) {
    this.#scope = scope;
    this.#options = options;
    this.cores = Math.max(options?.limits.cores ?? 1, options?.limits.threads ?? 1);
  }

  async load(dataset: IndexedDataset, chunk: Chunk): Promise<PreparedBatch> {
    this.#dispatched = this.#dispatched.then(() => this.#dispatch(dataset, chunk));
    const { response } = await this.#dispatched;
    const { batch, skipped = [] } = (await response) ?? {};
    for (const sample of skipped) this.#scope.skip(sample);
    // If the loader thread failed, reload the chunk here, so that the error is thrown with its class and stack.
    return batch ?? loadChunk(dataset, chunk, this.#scope.skip);
  }

  /**
   * Sends a chunk to a loader thread, if any is available. Chunks are assigned one at a time and as late as possible,
   * so that newly started threads can take over the waiting chunks.
   */
  async #dispatch(dataset: IndexedDataset, chunk: Chunk): Promise<Dispatch> {
    this.#start((this.#options?.limits.threads ?? 0) - this.#threads.length);
    for (;;) {
      const thread = this.#idlestThread(dataset, chunk.part);
      // No loader thread is ready, so this thread loads the chunk. Yield to the event loop first, because synchronous
      // getItem calls would otherwise keep this thread from handling messages.
      if (thread === undefined) return setImmediate({});
      if (thread.pending < chunksPerCore)
        return { response: thread.call({ kind: 'load', chunk }).finally(() => this.#responded.resolve()) };
      this.#responded = Promise.withResolvers();
      await this.#responded.promise;
    }
  }

  /**
   * Returns the least busy loader thread that has the dataset open. `part` says whether this is the training or the
   * validation dataset. If a thread has not opened the dataset yet, this method also asks that thread to open it.
   */
  #idlestThread(dataset: IndexedDataset, part: DataPart): LoaderThread | undefined {
    let idlest: LoaderThread | undefined;
    for (const thread of this.#threads) {
      if (!thread.parts.has(part)) this.#open(thread, part, dataset).catch((error) => this.#disable(textOf(error)));
      if (thread.parts.get(part) === 'open' && thread.pending < (idlest?.pending ?? Infinity)) idlest = thread;
    }
    return idlest;
  }

  /** Awaits the next chunk and measures the wait. If the waits are long, the pool starts more loader threads. */
  async wait(loading: Promise<PreparedBatch>, part: DataPart): Promise<PreparedBatch> {
    const startedMs = performance.now();
    const batch = await loading;
    const nowMs = performance.now();
    this.#interval.waitedMs += nowMs - startedMs;
    this.#interval.samples += batch.samples;
    const isSettled = this.#threads.every(({ parts }) => parts.get(part) === 'open');
    const elapsedMs = nowMs - this.#interval.startedMs;
    if (isSettled && elapsedMs >= intervalMs) this.#grow(elapsedMs);
    if (!isSettled || elapsedMs >= intervalMs) this.#interval = this.#newInterval();
    return batch;
  }

  #newInterval() {
    return { startedMs: performance.now(), waitedMs: 0, samples: 0, activeMs: this.#activeMs() };
  }

  #activeMs(): number {
    if (this.#threads.length === 0) return performance.eventLoopUtilization().active;
    return this.#threads.reduce((sum, { worker }) => sum + worker.performance.eventLoopUtilization().active, 0);
  }

  #grow(elapsedMs: number): void {
    if (this.#options === undefined || this.#options.limits.threads !== undefined) return;
    const activeMs = this.#activeMs() - this.#interval.activeMs;
    const heap = getHeapStatistics();
    const load = {
      threads: this.#threads.length,
      starved: this.#interval.waitedMs / elapsedMs,
      utilization: activeMs / elapsedMs / Math.max(1, this.#threads.length),
      msPerSample: activeMs / this.#interval.samples,
      threadBytes: threadOverheadBytes + heap.total_heap_size + heap.external_memory,
      availableBytes: process.availableMemory(),
    };
    this.#start(threadsToAdd(load, this.#options.limits));
  }

  #start(count: number): void {
    if (this.#options === undefined) return;
    for (let started = 0; started < count; started++)
      this.#threads.push(new LoaderThread(this.#options.request, (error) => this.#disable(textOf(error))));
  }

  async #open(thread: LoaderThread, part: DataPart, { numSamples }: IndexedDataset): Promise<void> {
    thread.parts.set(part, 'opening');
    const shared = new Map<string, unknown>();
    for (const [key, value] of this.#scope.shared) shared.set(key, await value);
    const { classes } = this.#scope;
    const { error } = await thread.call({ kind: 'open', part, numSamples, draw: this.validationDraw, shared, classes });
    if (error === undefined) thread.parts.set(part, 'open');
    else this.#disable(error);
  }

  /**
   * Handles the failure of a loader thread: logs a warning and stops all loader threads. From then on, the calling
   * thread loads all data. The failure deliberately does not fail the job. Loader threads start only if loading happens
   * to be slow, so the same job would otherwise fail in some runs and succeed in other runs.
   */
  #disable(reason: string): void {
    if (this.#options === undefined) return;
    this.#scope.warn(`data is loaded on a single thread, because a loader thread failed: ${reason}`);
    this.#options = undefined;
    for (const thread of this.#threads.splice(0)) void thread.worker.terminate();
  }
}

/** A request to a loader thread. A dataset must be opened with `open` before its first chunk is loaded. */
export type LoaderRequest =
  | ({ kind: 'open'; part: DataPart; numSamples: number; draw: ValidationDraw } & Pick<DataScope, 'shared' | 'classes'>)
  | { kind: 'load'; chunk: Chunk };

export interface LoaderResponse {
  /** Absent for `open` and after an error. */
  batch?: PreparedBatch;
  skipped?: readonly SkippedSample[];
  error?: string;
}

/** A handle to one loader thread. The loader thread ends when its parent thread ends. */
class LoaderThread extends Thread<LoaderRequest, LoaderResponse> {
  readonly parts = new Map<DataPart, 'opening' | 'open'>();

  constructor(request: OpenRequest, onFailure: (error: Error) => void) {
    super(new URL('./thread.ts', import.meta.url), { name: 'loader', workerData: request }, onFailure);
  }

  override call(request: LoaderRequest): Promise<LoaderResponse> {
    return super.call(request).catch((error: unknown) => ({ error: textOf(error) }));
  }
}

const maxChunkBytes = 1 << 20;
const maxChunkSamples = 32;

/**
 * Loads batches in chunks on the pool, and yields the batches in order. Prefetches one batch or four chunks per core,
 * whichever is more. If a batch fails, all earlier batches are yielded before the error is thrown.
 */
export async function* prefetchBatches(
  pool: LoaderPool,
  dataset: IndexedDataset,
  { batchSize, ...common }: Pick<Chunk, 'part' | 'specs' | 'seed'> & { batchSize: number },
  batches: Iterable<BatchIndices | ShardedBatch>,
): AsyncGenerator<PreparedBatch, void, undefined> {
  const feeds = emptyFeeds(common.specs, batchSize);
  const sizes = common.specs.map(perSample);
  const sampleBytes = feeds.reduce((sum, { byteLength }) => sum + byteLength, 0) / batchSize;
  const chunkSamples = Math.min(maxChunkSamples, Math.ceil(maxChunkBytes / sampleBytes));
  const depth = Math.max(Math.ceil(batchSize / chunkSamples), chunksPerCore * pool.cores);

  function* submit() {
    for (const batch of batches) {
      const { indices } = batch;
      const { positions, raw } =
        'raw' in batch ? batch : { positions: indices.map((_, at) => batch.first + at), raw: [] };
      for (let at = 0; at < indices.length; at += chunkSamples) {
        const chunk = {
          ...common,
          positions: positions.slice(at, at + chunkSamples),
          indices: indices.slice(at, at + chunkSamples),
        };
        const reading = Promise.all(raw.slice(at, at + chunkSamples));
        const loading = reading.then((read) => pool.load(dataset, { ...chunk, raw: read }));
        loading.catch(() => {}); // awaited when its turn comes
        yield { loading, endsBatch: at + chunkSamples >= indices.length };
      }
    }
  }

  let samples = 0;
  let indices: number[] = [];
  for (const { loading, endsBatch } of readAhead(submit(), depth)) {
    const chunk = await pool.wait(loading, common.part);
    for (const [at, data] of chunk.feeds.entries()) feeds[at]?.set(data, samples * (sizes[at] as number));
    samples += chunk.samples;
    indices.push(...Array.from(chunk.indices ?? []));
    if (!endsBatch || samples === 0) continue;
    yield { ...firstSamples({ samples: batchSize, feeds }, samples), ...(indices.length > 0 && { indices }) };
    samples = 0;
    indices = [];
  }
}

function* readAhead<T>(items: Iterable<T>, depth: number): Generator<T> {
  const pending: T[] = [];
  for (const item of items) {
    pending.push(item);
    if (pending.length > depth) yield pending.shift() as T;
  }
  yield* pending;
}
