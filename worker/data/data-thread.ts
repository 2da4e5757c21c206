import { Worker } from 'node:worker_threads';
import { DataError } from '../errors/data-error.ts';
import { DataUnavailableError } from '../errors/data-unavailable.ts';
import { ProgramError } from '../errors/program-error.ts';
import type { Example } from '../graph/example.ts';
import { Caller } from '../io/thread-calls.ts';
import type { FeedSpec } from './batch.ts';
import type { FromData, OpenRequest, Question, ToData } from './messages.ts';
import type { ProgramData } from './program-data.ts';
import { type BatchQueue, closeQueue, createQueue, type PreparedBatch, readBatches } from './queue.ts';
import type { SampleOutputs } from './results/row-result.ts';
import type { DataProgress } from './scope.ts';
import type { DataShard, DataSource, StepRange } from './source.ts';

export interface DataTimeouts {
  /** Timeout for the first batch. */
  openMs: number;
  /** Timeout for each batch after the first. */
  batchMs: number;
  /** Delay after which a slow batch triggers a warning. */
  slowMs: number;
  warn: (message: string) => void;
  /** Called every few seconds while a text dataset is read or tokenized. Such progress also restarts the timeouts. */
  onProgress?: (tokenizedRows: number | undefined) => void;
}

/** Prefetches the program's data on a dedicated thread. */
export class DataThread implements DataSource {
  example: Example | undefined;
  samples: number | undefined;
  isSharded = false;
  readonly #thread: Worker;
  readonly #rank: number;
  readonly #timeouts: DataTimeouts;
  readonly #opened = Promise.withResolvers<this>();
  readonly #questions = new Caller<Question, unknown>((call) => this.#thread.postMessage(call));
  readonly #queues = new Set<BatchQueue>();
  /** For each pending read, a function that restarts its timeout. */
  readonly #restarts = new Set<() => void>();
  #hasExited = false;
  /** The buffer that held the batch queue of the previous validation pass. The next validation pass reuses it. */
  #spare: SharedArrayBuffer | undefined;
  readonly #failed = Promise.withResolvers<Error>();

  private constructor(request: OpenRequest, timeouts: DataTimeouts) {
    this.#rank = request.context.rank;
    this.#timeouts = timeouts;
    this.#thread = new Worker(new URL('./thread.ts', import.meta.url), { name: 'data', workerData: request });
    this.#thread.on('message', (message: FromData) => this.#onMessage(message));
    // No 'error' handler is needed. An uncaught error on the data thread also terminates this (compute) thread, and the
    // worker reports that failure.
    this.#thread.on('exit', (code) => {
      this.#report(new ProgramError('threw', exitMessage(code)));
      this.#hasExited = true;
      for (const queue of this.#queues) closeQueue(queue, 'failed');
    });
  }

  /** Loads the program on a new thread and reads its first batch. Rejects if either fails. */
  static open(request: OpenRequest, timeouts: DataTimeouts): Promise<DataThread> {
    const thread = new DataThread(request, timeouts);
    return thread.#withTimeout(thread.#opened.promise, timeouts.openMs, 'its first batch');
  }

  /** Calls a method of {@link ProgramData} on the data thread. Ask for `overlap` after `fingerprint` has resolved. */
  ask<Name extends Exclude<Question[0], 'rowResults'>>(
    name: Name,
    ...[specs]: Parameters<ProgramData[Name]>
  ): ReturnType<ProgramData[Name]> {
    const what = name === 'digestFirstBatches' ? 'its first batches' : 'its first training and validation samples';
    return this.#withTimeout(this.#questions.call([name, specs]), this.#timeouts.openMs, what) as never;
  }

  training(specs: readonly FeedSpec[], shard: DataShard & StepRange): AsyncGenerator<PreparedBatch, void, undefined> {
    const { startStep, batchSize, microBatchSize = batchSize } = shard;
    const microBatches = Math.ceil(batchSize / microBatchSize);
    const nameOf = (index: number) => `the batch of step ${startStep + 1 + Math.floor(index / microBatches)}`;
    return this.#read({ kind: 'training', specs, shard, queue: createQueue(specs) }, nameOf);
  }

  validationData(specs: readonly FeedSpec[], shard: DataShard): AsyncGenerator<PreparedBatch, void, undefined> {
    const queue = createQueue(specs, this.#spare);
    this.#spare = undefined;
    return this.#read({ kind: 'validationData', specs, shard, queue }, (index) => `validation batch ${index + 1}`);
  }

  rowResults(samples: readonly SampleOutputs[]): Promise<Uint8Array> {
    const answering = this.#questions.call(['rowResults', samples]) as Promise<Uint8Array>;
    return this.#withTimeout(answering, this.#timeouts.batchMs, 'the results of a validation batch');
  }

  async close(): Promise<void> {
    await this.#thread.terminate();
  }

  /** @param nameOf names the batch at a zero-based index, for error messages */
  async *#read(request: ToData, nameOf: (index: number) => string): AsyncGenerator<PreparedBatch, void, undefined> {
    const { queue } = request;
    this.#thread.postMessage(request);
    this.#queues.add(queue);
    if (this.#hasExited) closeQueue(queue, 'failed');
    const batches = readBatches(queue);
    try {
      for (let index = 0; ; index++) {
        const next = await this.#withTimeout(batches.next(), this.#timeouts.batchMs, nameOf(index));
        if (next.done !== true) yield next.value;
        else if (next.value === 'failed') throw await this.#failed.promise;
        else break;
      }
      this.#spare = queue.memory;
    } finally {
      this.#queues.delete(queue);
    }
  }

  /** Awaits `pending`. Warns after `slowMs` and terminates the thread after `maxMs`. */
  async #withTimeout<T>(pending: Promise<T>, maxMs: number, what: string): Promise<T> {
    const late = (ms: number) => `data of the training program has not yielded ${what} in ${ms / 1000} s`;
    const onTimeout = () => this.#fail(new DataUnavailableError(late(maxMs), { blamedRank: this.#rank }));
    const { slowMs, warn } = this.#timeouts;
    const warnSlow = () => {
      warn(`${late(slowMs)}; training is waiting for it`);
      timer = setTimeout(onTimeout, maxMs - slowMs);
    };
    let timer: NodeJS.Timeout | undefined;
    const restart = () => {
      clearTimeout(timer);
      timer = maxMs > slowMs ? setTimeout(warnSlow, slowMs) : setTimeout(onTimeout, maxMs);
    };
    restart();
    this.#restarts.add(restart);
    try {
      return await pending;
    } finally {
      clearTimeout(timer);
      this.#restarts.delete(restart);
    }
  }

  #onProgress(progress: DataProgress): void {
    for (const restart of this.#restarts) restart();
    if (progress !== 'waiting') this.#timeouts.onProgress?.(progress === 'reading' ? undefined : progress);
  }

  #onMessage(message: FromData): void {
    if (message.kind === 'warning') return this.#timeouts.warn(message.message);
    if (message.kind === 'progress') return this.#onProgress(message.progress);
    if (message.kind === 'answer') return this.#questions.receive(message);
    if (message.kind === 'failed') return this.#report(new DataError(message.failure));
    this.example = message.example;
    this.samples = message.samples;
    this.isSharded = message.isSharded;
    this.#opened.resolve(this);
  }

  #report(error: Error): void {
    this.#failed.resolve(error);
    this.#opened.reject(error);
    this.#questions.fail(error);
  }

  /** Terminates the thread, which fails all pending reads. */
  #fail(error: Error): void {
    this.#report(error);
    void this.#thread.terminate();
  }
}

function exitMessage(code: number): string {
  return `data of the training program exited its thread with code ${code}; it must not call process.exit`;
}
