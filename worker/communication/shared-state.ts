import { AllReduceError, type AllReduceErrorCode } from './all-reduce-error.ts';

/** An {@link AllReduceError} as data, for other threads and ranks. */
export interface FailureRecord {
  code: AllReduceErrorCode;
  message: string;
  blamedRank?: number | undefined;
}

/**
 * Words that belong to no single thread or bucket. Channels wait for `bell` to change, and the main thread for `alarm`.
 */
const words = {
  claimed: 0,
  failureLength: 1,
  firstStep: 2,
  bell: 3,
  closed: 4,
  alarm: 5,
  suspect: 6,
  tickets: 7,
} as const;

/** Most threads of a rank that exchange: the compute thread, the channels, and the threads that write for them. */
export const maxThreads = 16;
/** Words of a thread: how many messages it has sent and received, and the rank (+ 1) and bucket that it waits for. */
const wordsPerThread = 4;
const threadWords = { moved: 0, peer: 1, bucket: 2 } as const;

/**
 * Words of a bucket: steps submitted, steps done, parts of the current step that channels have not finished, and when it
 * was last submitted.
 */
const wordsPerBucket = 4;
const bucketWords = { submitted: 0, done: 1, left: 2, ticket: 3 } as const;

const firstThread = 8;
const failureText = 4 * (firstThread + maxThreads * wordsPerThread);
const headerBytes = 4096;
/** `done` of a bucket if the exchange has failed. */
const failed = -1;

export function stateBytes(buckets: number): number {
  return headerBytes + 4 * wordsPerBucket * buckets;
}

/** The rank and the bucket that a thread waits for. */
export interface Blocked {
  peer: number;
  bucket: number;
  /** Changes with every message that the thread has sent or received. */
  moved: number;
}

/**
 * Tells the threads of a rank how far the others are. It is at the start of their shared memory. Steps of a bucket
 * count from 1 since the plan was opened.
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

  /** Step of the training, from 0, with which the exchange began; for messages to people. */
  get firstStep(): number {
    return Atomics.load(this.#words, words.firstStep);
  }

  set firstStep(step: number) {
    Atomics.store(this.#words, words.firstStep, step);
  }

  submitted(bucket: number): number {
    return Atomics.load(this.#words, this.#at(bucket, 'submitted'));
  }

  /** Orders buckets by when they were last submitted. */
  ticket(bucket: number): number {
    return Atomics.load(this.#words, this.#at(bucket, 'ticket'));
  }

  /**
   * Called by the compute thread when its local gradient to the next step of `bucket` is ready. Channels will sum it in
   * `parts` parts. Returns the number of the step.
   */
  submit(bucket: number, parts: number): number {
    Atomics.store(this.#words, this.#at(bucket, 'left'), parts);
    Atomics.store(this.#words, this.#at(bucket, 'ticket'), Atomics.add(this.#words, words.tickets, 1));
    const step = Atomics.add(this.#words, this.#at(bucket, 'submitted'), 1) + 1;
    if (parts > 0) this.#ring();
    return step;
  }

  /** Called when one part of a submitted bucket is summed. After the last part, the compute thread wakes up. */
  finish(bucket: number): void {
    if (Atomics.sub(this.#words, this.#at(bucket, 'left'), 1) > 1) return;
    const done = this.#at(bucket, 'done');
    const step = Atomics.load(this.#words, done);
    if (step !== failed) Atomics.compareExchange(this.#words, done, step, step + 1);
    Atomics.notify(this.#words, done);
  }

  /**
   * Blocks until all submitted steps of `bucket` are summed. Returns the failure if the exchange has failed, or
   * undefined after `timeoutMs`.
   */
  wait(bucket: number, timeoutMs: number): FailureRecord | 'done' | undefined {
    const at = this.#at(bucket, 'done');
    const wanted = this.submitted(bucket);
    for (;;) {
      const done = Atomics.load(this.#words, at);
      if (done === failed) return this.failure();
      if (done >= wanted) return 'done';
      if (Atomics.wait(this.#words, at, done, timeoutMs) === 'timed-out') return undefined;
    }
  }

  /**
   * Called by a channel: blocks until `find` returns something. `find` is called again after every submit. Returns
   * undefined if the exchange is over.
   */
  waitFor<T>(find: () => T | undefined): T | undefined {
    for (;;) {
      const bell = Atomics.load(this.#words, words.bell);
      if (this.isOver) return undefined;
      const found = find();
      if (found !== undefined) return found;
      Atomics.wait(this.#words, words.bell, bell);
    }
  }

  get isOver(): boolean {
    return Atomics.load(this.#words, words.closed) !== 0 || this.failure() !== undefined;
  }

  /** Ends the exchange. Channels finish what they are exchanging. */
  close(): void {
    Atomics.store(this.#words, words.closed, 1);
    this.#ring();
    this.#alarm();
  }

  /** A thread begins to wait until `peer` sends or takes a message for `bucket`. */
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
    const [moved, bucket] = [threadWords.moved, threadWords.bucket].map((word) => Atomics.load(this.#words, at + word));
    return peer < 0 ? undefined : { peer, bucket: bucket!, moved: moved! };
  }

  /** Whether any thread waits for another rank. */
  get isBlocked(): boolean {
    return Array.from({ length: maxThreads }, (_, thread) => this.blocked(thread)).some((one) => one !== undefined);
  }

  /**
   * Called when a thread's connection to `peer` has broken. The main thread finds out why. Returns the failure that it
   * has found, or `own` after `timeoutMs`.
   */
  suspect(peer: number, own: FailureRecord, timeoutMs: number): FailureRecord {
    Atomics.compareExchange(this.#words, words.suspect, 0, peer + 1);
    this.#alarm();
    if (this.failure() === undefined) Atomics.wait(this.#words, words.failureLength, 0, timeoutMs);
    this.fail(own);
    return this.failure()!;
  }

  get suspected(): number | undefined {
    const peer = Atomics.load(this.#words, words.suspect) - 1;
    return peer < 0 ? undefined : peer;
  }

  /** Ends the exchange for all threads. Only the first failure is kept. */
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

  /** Resolves at the next failure or broken connection. Blocks nothing. */
  async alarmed(): Promise<void> {
    await Atomics.waitAsync(this.#words, words.alarm, 0).value;
    Atomics.store(this.#words, words.alarm, 0);
  }

  #alarm(): void {
    Atomics.store(this.#words, words.alarm, 1);
    Atomics.notify(this.#words, words.alarm);
  }

  #ring(): void {
    Atomics.add(this.#words, words.bell, 1);
    Atomics.notify(this.#words, words.bell);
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
