import { AllReduceError, type AllReduceErrorCode } from '../errors/all-reduce-error.ts';

export interface FailureRecord {
  code: AllReduceErrorCode;
  message: string;
  blamedRank?: number | undefined;
}

/** Indexes into the shared Int32Array. Communication threads wait on `doorbell`. The main thread waits on `alarm`. */
const words = {
  claimed: 0,
  failureLength: 1,
  firstStep: 2,
  doorbell: 3,
  closed: 4,
  alarm: 5,
  suspect: 6,
  tickets: 7,
} as const;

/** The maximum number of threads that a rank uses for communication, including its compute thread. */
export const maxThreads = 16;
/**
 * The layout of each thread's words in the shared array. `moved` counts the messages that the thread has sent or
 * received. While the thread is blocked, `bucket` is the gradient bucket that it is transferring, and `peer` is the
 * other rank's number plus 1.
 */
const wordsPerThread = 4;
const threadWords = { moved: 0, peer: 1, bucket: 2 } as const;

/**
 * The layout of each gradient bucket's words in the shared array. `submitted` and `done` count the bucket's submitted
 * and finished all-reduces. `left` counts the unfinished slices of the current all-reduce. `ticket` is the sequence
 * number of the latest `submit` call for the bucket, and `isFifo` is 1 if that call was made in FIFO order.
 */
const wordsPerBucket = 5;
const bucketWords = { submitted: 0, done: 1, left: 2, ticket: 3, isFifo: 4 } as const;

const firstThread = 8;
const failureText = 4 * (firstThread + maxThreads * wordsPerThread);
const headerBytes = 4096;
/** After a failure, every bucket's `done` counter is set to this value. */
const failed = -1;

export function stateBytes(buckets: number): number {
  return headerBytes + 4 * wordsPerBucket * buckets;
}

export interface Blocked {
  peer: number;
  bucket: number;
  /** Messages sent or received by the thread so far. */
  moved: number;
}

/**
 * Synchronizes the threads of a rank through the first bytes of their shared memory. Each gradient bucket has its own
 * step counter. The first all-reduce of a bucket is its step 1, even if training resumes from a checkpoint.
 */
export class SharedState {
  readonly #words: Int32Array;
  readonly #text: Uint8Array;
  readonly #buckets: number;

  constructor(memory: SharedArrayBuffer, buckets: number) {
    this.#buckets = buckets;
    this.#words = new Int32Array(memory, 0, stateBytes(buckets) / 4);
    this.#text = new Uint8Array(memory, failureText, headerBytes - failureText);
  }

  /** The zero-based training step of the first all-reduce. Error messages use it to report the training step. */
  get firstStep(): number {
    return Atomics.load(this.#words, words.firstStep);
  }

  set firstStep(step: number) {
    Atomics.store(this.#words, words.firstStep, step);
  }

  submitted(bucket: number): number {
    return Atomics.load(this.#words, this.#at(bucket, 'submitted'));
  }

  /** Sequence number of the bucket's last submit. */
  ticket(bucket: number): number {
    return Atomics.load(this.#words, this.#at(bucket, 'ticket'));
  }

  /** Whether the bucket was last submitted in FIFO order. */
  isFifo(bucket: number): boolean {
    return Atomics.load(this.#words, this.#at(bucket, 'isFifo')) === 1;
  }

  /**
   * Called by the compute thread when the local gradients of `bucket` are ready. The communication threads then reduce
   * the bucket in `parts` slices. Returns the bucket's step number.
   */
  submit(bucket: number, parts: number, isFifo = false): number {
    Atomics.store(this.#words, this.#at(bucket, 'isFifo'), Number(isFifo));
    Atomics.store(this.#words, this.#at(bucket, 'left'), parts);
    Atomics.store(this.#words, this.#at(bucket, 'ticket'), Atomics.add(this.#words, words.tickets, 1));
    const step = Atomics.add(this.#words, this.#at(bucket, 'submitted'), 1) + 1;
    if (parts > 0) this.#ring();
    return step;
  }

  /** Marks one slice of `bucket` as reduced. After the last slice, wakes the compute thread. */
  finish(bucket: number): void {
    if (Atomics.sub(this.#words, this.#at(bucket, 'left'), 1) > 1) return;
    const done = this.#at(bucket, 'done');
    const step = Atomics.load(this.#words, done);
    if (step !== failed) Atomics.compareExchange(this.#words, done, step, step + 1);
    Atomics.notify(this.#words, done);
  }

  /** Blocks until all submitted steps of `bucket` are reduced, or until a failure. Returns undefined on a timeout. */
  wait(bucket: number, timeoutMs: number): FailureRecord | 'done' | undefined {
    const at = this.#at(bucket, 'done');
    const target = this.submitted(bucket);
    for (;;) {
      const done = Atomics.load(this.#words, at);
      if (done === failed) return this.failure();
      if (done >= target) return 'done';
      if (Atomics.wait(this.#words, at, done, timeoutMs) === 'timed-out') return undefined;
    }
  }

  /** Blocks until `find` returns a value, retrying after each `submit`. Returns undefined on shutdown or failure. */
  waitFor<T>(find: () => T | undefined): T | undefined {
    for (;;) {
      const doorbell = Atomics.load(this.#words, words.doorbell);
      if (this.isOver) return undefined;
      const found = find();
      if (found !== undefined) return found;
      Atomics.wait(this.#words, words.doorbell, doorbell);
    }
  }

  get isOver(): boolean {
    return Atomics.load(this.#words, words.closed) !== 0 || this.failure() !== undefined;
  }

  /** Starts the shutdown. The communication threads first finish their current work. */
  close(): void {
    Atomics.store(this.#words, words.closed, 1);
    this.#ring();
    this.#alarm();
  }

  /** Records that a thread is blocked on `peer`, sending or receiving a message for `bucket`. */
  block(thread: number, peer: number, bucket: number): void {
    const at = firstThread + thread * wordsPerThread;
    Atomics.store(this.#words, at + threadWords.bucket, bucket);
    Atomics.store(this.#words, at + threadWords.peer, peer + 1);
  }

  unblock(thread: number): void {
    const at = firstThread + thread * wordsPerThread;
    Atomics.add(this.#words, at + threadWords.moved, 1);
    Atomics.store(this.#words, at + threadWords.peer, 0);
  }

  blocked(thread: number): Blocked | undefined {
    const at = firstThread + thread * wordsPerThread;
    const peer = Atomics.load(this.#words, at + threadWords.peer) - 1;
    const moved = Atomics.load(this.#words, at + threadWords.moved);
    const bucket = Atomics.load(this.#words, at + threadWords.bucket);
    return peer < 0 ? undefined : { peer, bucket, moved };
  }

  get isBlocked(): boolean {
    return Array.from({ length: maxThreads }, (_, thread) => this.blocked(thread)).some((one) => one !== undefined);
  }

  /**
   * Reports a broken connection to `peer`, and waits for the main thread to determine the root cause. Returns the
   * failure that the main thread records, or `fallback` after `timeoutMs`.
   */
  suspect(peer: number, fallback: FailureRecord, timeoutMs: number): FailureRecord {
    Atomics.compareExchange(this.#words, words.suspect, 0, peer + 1);
    this.#alarm();
    if (this.failure() === undefined) Atomics.wait(this.#words, words.failureLength, 0, timeoutMs);
    this.fail(fallback);
    return this.failure()!;
  }

  get suspected(): number | undefined {
    const peer = Atomics.load(this.#words, words.suspect) - 1;
    return peer < 0 ? undefined : peer;
  }

  /** Aborts the all-reduce on all threads. Only the first failure is kept. */
  fail(record: FailureRecord): void {
    if (Atomics.compareExchange(this.#words, words.claimed, 0, 1) !== 0) return;
    const { written } = new TextEncoder().encodeInto(JSON.stringify(record), this.#text);
    Atomics.store(this.#words, words.failureLength, written);
    Atomics.notify(this.#words, words.failureLength);
    for (let bucket = 0; bucket < this.#buckets; bucket++) {
      Atomics.store(this.#words, this.#at(bucket, 'done'), failed);
      Atomics.notify(this.#words, this.#at(bucket, 'done'));
    }
    this.#ring();
    this.#alarm();
  }

  failure(): FailureRecord | undefined {
    const length = Atomics.load(this.#words, words.failureLength);
    if (length === 0) return undefined;
    return JSON.parse(new TextDecoder().decode(this.#text.slice(0, length))) as FailureRecord;
  }

  /** Resolves on the next failure or broken connection, without blocking the event loop. */
  async alarmed(): Promise<void> {
    await Atomics.waitAsync(this.#words, words.alarm, 0).value;
    Atomics.store(this.#words, words.alarm, 0);
  }

  #alarm(): void {
    Atomics.store(this.#words, words.alarm, 1);
    Atomics.notify(this.#words, words.alarm);
  }

  #ring(): void {
    Atomics.add(this.#words, words.doorbell, 1);
    Atomics.notify(this.#words, words.doorbell);
  }

  #at(bucket: number, word: keyof typeof bucketWords): number {
    return headerBytes / 4 + bucket * wordsPerBucket + bucketWords[word];
  }
}

export function toRecord(error: AllReduceError): FailureRecord {
  return { code: error.code, message: error.message.slice(0, 1000), blamedRank: error.blamedRank };
}

export function fromRecord({ code, message, blamedRank }: FailureRecord): AllReduceError {
  return new AllReduceError(code, message, { blamedRank });
}
