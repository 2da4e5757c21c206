import { Worker } from 'node:worker_threads';
import { AllReduceError } from '../communication/all-reduce-error.ts';
import { DataError } from '../errors/data-error.ts';
import type { Example } from '../graph/example.ts';
import { ProgramError } from '../program/program-error.ts';
import type { Wanted } from './batch.ts';
import type { FromData, OpenRequest, ToData } from './messages.ts';
import { type BatchQueue, endQueue, makeQueue, type PreparedBatch, readBatches } from './queue.ts';
import type { DataSource, Place, Span } from './source.ts';

/** How long the program's data may take. */
export interface DataTimeouts {
  /** Milliseconds to the first batch. */
  openMs: number;
  /** Milliseconds to any later one. */
  batchMs: number;
  /** Milliseconds after which a warning says what the training waits for. */
  slowMs: number;
  warn: (message: string) => void;
}

/** Reads the program's data on a thread of its own, a few batches ahead of the training. */
export class DataThread implements DataSource {
  example: Example | undefined;
  samples: number | undefined;
  readonly #thread: Worker;
  readonly #timeouts: DataTimeouts;
  readonly #opened = Promise.withResolvers<this>();
  readonly #queues = new Set<BatchQueue>();
  #isOver = false;
  /** Memory of a queue that was read to its end, for the next pass over the validation samples. */
  #spare: SharedArrayBuffer | undefined;
  /** The first thing that went wrong. */
  readonly #failed = Promise.withResolvers<Error>();

  private constructor(request: OpenRequest, timeouts: DataTimeouts) {
    this.#timeouts = timeouts;
    this.#thread = new Worker(new URL('./thread.ts', import.meta.url), { name: 'data', workerData: request });
    this.#thread.on('message', (message: FromData) => this.#onMessage(message));
    // Errors that the program does not catch end the compute thread too, and the worker reports them.
    this.#thread.on('exit', (code) => {
      this.#report(new ProgramError('threw', endOf(code)));
      this.#isOver = true;
      for (const queue of this.#queues) endQueue(queue, 'failed');
    });
  }

  /** Loads the program on a new thread and reads its first batch there. Rejects with what is wrong with it. */
  static open(request: OpenRequest, timeouts: DataTimeouts): Promise<DataThread> {
    const thread = new DataThread(request, timeouts);
    return thread.#inTime(
      thread.#opened.promise,
      timeouts.openMs,
      'its first batch',
      (late) => new ProgramError('threw', late),
    );
  }

  training(wanted: readonly Wanted[], place: Place & Span): AsyncGenerator<PreparedBatch, void, undefined> {
    return this.#read(
      { kind: 'training', wanted, place, queue: makeQueue(wanted) },
      'the batch of step',
      place.startStep,
    );
  }

  validationData(wanted: readonly Wanted[], place: Place): AsyncGenerator<PreparedBatch, void, undefined> {
    const queue = makeQueue(wanted, this.#spare);
    this.#spare = undefined;
    return this.#read({ kind: 'validationData', wanted, place, queue }, 'validation batch', 0);
  }

  async close(): Promise<void> {
    await this.#thread.terminate();
  }

  async *#read(order: ToData, what: string, first: number): AsyncGenerator<PreparedBatch, void, undefined> {
    const { queue, place } = order;
    // A disk or a network may be slow only once, so the job may start again.
    const tooLate = (late: string) => new AllReduceError('allReduceTimeout', late, { blamedRank: place.rank });
    this.#thread.postMessage(order);
    this.#queues.add(queue);
    if (this.#isOver) endQueue(queue, 'failed');
    const batches = readBatches(queue);
    try {
      for (let count = first + 1; ; count++) {
        const next = await this.#inTime(batches.next(), this.#timeouts.batchMs, `${what} ${count}`, tooLate);
        if (next.done !== true) yield next.value;
        else if (next.value === 'failed') throw await this.#failed.promise;
        else break;
      }
      this.#spare = queue.memory;
    } finally {
      this.#queues.delete(queue);
    }
  }

  /** Waits for `coming`. Warns after `slowMs`, and ends the thread after `maxMs`. */
  async #inTime<T>(coming: Promise<T>, maxMs: number, what: string, tooLate: (late: string) => Error): Promise<T> {
    const late = (ms: number) => `data of the training program has not yielded ${what} in ${ms / 1000} s`;
    const giveUp = () => this.#fail(tooLate(late(maxMs)));
    const { slowMs, warn } = this.#timeouts;
    const tell = () => {
      warn(`${late(slowMs)}; the training waits for it`);
      timer = setTimeout(giveUp, maxMs - slowMs);
    };
    let timer = maxMs > slowMs ? setTimeout(tell, slowMs) : setTimeout(giveUp, maxMs);
    try {
      return await coming;
    } finally {
      clearTimeout(timer);
    }
  }

  #onMessage(message: FromData): void {
    if (message.kind === 'failed') {
      this.#report(new DataError(message.failure));
      return;
    }
    this.example = message.example;
    this.samples = message.samples;
    this.#opened.resolve(this);
  }

  #report(error: Error): void {
    this.#failed.resolve(error);
    this.#opened.reject(error);
  }

  /** Ends the thread, and with it everything that waits for it. */
  #fail(error: Error): void {
    this.#report(error);
    void this.#thread.terminate();
  }
}

function endOf(code: number): string {
  return `data of the training program ended the thread that it runs in, with code ${code}; it must not call process.exit`;
}
