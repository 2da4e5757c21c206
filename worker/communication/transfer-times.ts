/** Timing of the most recent all-reduce of a gradient bucket on one rank. */
export interface Transfer {
  /** `started` and `ended` come from the clock that times the step: {@link monotonicMs} or GPU events. */
  started: number;
  ended: number;
  /** Time spent on this bucket, excluding pauses for more urgent buckets. Defaults to `ended - started`. */
  busyMs?: number;
  /** On a GPU, a bucket may be split into several collectives. This lists the size and timing of each collective. */
  launches?: readonly { elements: number; started: number; ended: number }[];
  /** The peer that this rank waited for longest, if known. */
  latest?: { rank: number; waitedMs: number } | undefined;
}

/** A monotonic clock shared by all threads on this machine. */
export function monotonicMs(): number {
  return Number(process.hrtime.bigint()) / 1e6;
}

const fields = { startedMs: 0, endedMs: 1, rank: 2, waitedMs: 3, busyMs: 4, sinceMs: 5 } as const;
const fieldsPerBucket = 6;

export function timesMemory(buckets: number, threads: number): SharedArrayBuffer {
  return new SharedArrayBuffer(8 * fieldsPerBucket * buckets * threads);
}

/**
 * Records all-reduce timings per communication thread and bucket. Each thread writes only its own entries. Once a
 * bucket is reduced, the compute thread reads the entries of all threads.
 */
export class TransferTimes {
  readonly #all: Float64Array;
  readonly #buckets: number;
  readonly #thread: number;

  /** @param thread the index of the thread that this instance records times for */
  constructor(memory: SharedArrayBuffer, buckets: number, thread: number) {
    this.#all = new Float64Array(memory);
    this.#buckets = buckets;
    this.#thread = thread;
  }

  /**
   * Marks the start of work on a bucket. `isFirst` is false if the work resumes after a more urgent bucket.
   * @param latest a wait for a peer that has just ended, and that counts as the beginning of the work
   */
  start(bucket: number, isFirst = true, latest?: Transfer['latest']): void {
    const at = this.#at(this.#thread, bucket);
    const sinceMs = monotonicMs() - (latest?.waitedMs ?? 0);
    if (isFirst) this.#all.fill(0, at, at + fieldsPerBucket);
    if (isFirst) this.#all[at + fields.startedMs] = sinceMs;
    this.#all[at + fields.sinceMs] = sinceMs;
    if (latest !== undefined) this.#recordWait(bucket, latest.rank, latest.waitedMs);
  }

  /** Times `receive`, which blocks until a message from `rank` arrives. */
  timed(bucket: number, rank: number, receive: () => void): void {
    const startedMs = monotonicMs();
    receive();
    this.#recordWait(bucket, rank, monotonicMs() - startedMs);
  }

  #recordWait(bucket: number, rank: number, waitedMs: number): void {
    const at = this.#at(this.#thread, bucket);
    if (waitedMs <= (this.#all[at + fields.waitedMs] as number)) return;
    this.#all[at + fields.rank] = rank;
    this.#all[at + fields.waitedMs] = waitedMs;
  }

  end(bucket: number): void {
    const at = this.#at(this.#thread, bucket);
    const nowMs = monotonicMs();
    this.#all[at + fields.busyMs]! += nowMs - this.#all[at + fields.sinceMs]!;
    this.#all[at + fields.endedMs] = nowMs;
  }

  /** Timing of the last all-reduce of `bucket`, merged over all threads. Undefined if there was none. */
  read(bucket: number): Transfer | undefined {
    const threads = this.#all.length / (fieldsPerBucket * this.#buckets);
    const noted = Array.from({ length: threads }, (_, thread) => {
      const at = this.#at(thread, bucket);
      const valueOf = (field: keyof typeof fields) => this.#all[at + fields[field]] as number;
      const latest = { rank: valueOf('rank'), waitedMs: valueOf('waitedMs') };
      return { startedMs: valueOf('startedMs'), endedMs: valueOf('endedMs'), busyMs: valueOf('busyMs'), latest };
    }).filter(({ startedMs }) => startedMs > 0);
    if (noted.length === 0) return undefined;
    const latest = noted.map((each) => each.latest).reduce((a, b) => (b.waitedMs > a.waitedMs ? b : a));
    return {
      started: Math.min(...noted.map(({ startedMs }) => startedMs)),
      ended: Math.max(...noted.map(({ endedMs }) => endedMs)),
      busyMs: Math.max(...noted.map(({ busyMs }) => busyMs)),
      latest: latest.waitedMs > 0 ? latest : undefined,
    };
  }

  #at(thread: number, bucket: number): number {
    return fieldsPerBucket * (thread * this.#buckets + bucket);
  }
}
