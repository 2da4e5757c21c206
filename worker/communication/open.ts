import { AllReduceError } from '../errors/all-reduce-error.ts';
import type { AllReduce, SharedAllReduce } from './all-reduce.ts';
import { programOf } from './collective/program.ts';
import type { Step } from './collective/step.ts';
import { CollectiveExecutor } from './collective-executor.ts';
import { usesPriority } from './schedule/launches.ts';
import { shardingOf } from './schedule/sharding.ts';
import { type FailureRecord, fromRecord, type SharedState, toRecord } from './shared-state.ts';
import { currentTimeoutMs, type Timeout } from './timeout.ts';
import { bucketWords, type Order } from './types.ts';

/** Added to the compute thread's timeout, so that the main thread times out first and can name the stalled rank. */
const graceMs = 5000;

/** Opens the all-reduce on a thread that may block, usually the compute thread. Training starts at `firstStep`. */
export function openAllReduce(shared: SharedAllReduce, firstStep = 0): AllReduce {
  const { memory, arena, plan, routes } = shared;
  const thread = new CollectiveExecutor(shared, arena.channels.length);
  const { state, times } = thread;
  state.firstStep = firstStep;
  const small = new SmallBuckets(shared, thread);
  const buffers = plan.buckets.map(({ id, elements, elementBytes }) =>
    elementBytes === 2
      ? new Uint16Array(memory.buffer, arena.buckets[id], elements)
      : new Float32Array(memory.buffer, arena.buckets[id], elements),
  );
  const isFifoWith = (order: Order) => !usesPriority({ ...plan, order }) || shardingOf(plan.buckets) !== undefined;
  let isFifo = isFifoWith(plan.order);
  return {
    setOrder(order) {
      isFifo = isFifoWith(order);
    },
    outgoing: (bucket) => buffers[bucket]!,
    reduced: (bucket) => buffers[bucket]!,
    transfer: (bucket) => times.read(bucket),
    submit(bucket) {
      const route = routes[bucket]!;
      const step = state.submit(bucket, route.by === 'channels' ? route.slices.length : 0, isFifo) - 1;
      if (route.by === 'computeThread') orFail(state, () => small.send(bucket, step));
    },
    await(bucket) {
      const started = performance.now();
      if (routes[bucket]!.by === 'computeThread') orFail(state, () => small.reduceUntil(bucket));
      const outcome = awaitBucket(state, bucket, shared);
      if (outcome !== 'done') throw fromRecord(outcome);
      return (performance.now() - started) / 1000;
    },
  };
}

/** Blocks until `bucket` is reduced or has failed. The timeout may grow during the wait. */
function awaitBucket(state: SharedState, bucket: number, timeout: Timeout): FailureRecord | 'done' {
  for (let waitedMs = 0; ; ) {
    const timeoutMs = currentTimeoutMs(timeout);
    const leftMs = timeoutMs + graceMs - waitedMs;
    if (leftMs <= 0)
      throw new AllReduceError(
        'allReduceTimeout',
        `the all-reduce of bucket ${bucket} timed out after ${timeoutMs / 1000} s`,
      );
    const outcome = state.wait(bucket, leftMs);
    if (outcome !== undefined) return outcome;
    waitedMs += leftMs;
  }
}

/** Runs the callback and propagates an AllReduceError to all threads. */
function orFail(state: SharedState, operation: () => void): void {
  try {
    operation();
  } catch (error) {
    if (error instanceof AllReduceError) state.fail(toRecord(error));
    throw error;
  }
}

/**
 * All-reduces small gradient buckets on the compute thread, because waking another thread would take longer. `send`
 * broadcasts the local gradient. The peers' gradients stay in the socket buffers until `reduceUntil` reads them in
 * submission order.
 */
class SmallBuckets {
  readonly #thread: CollectiveExecutor;
  /** The operations of each bucket's all-reduce, split into the sending operation and the summing operations. */
  readonly #programs: readonly { sent: Step | undefined; summed: readonly Step[] }[];
  readonly #submitted: { bucket: number; step: number }[] = [];

  constructor({ plan, rank }: SharedAllReduce, thread: CollectiveExecutor) {
    this.#thread = thread;
    this.#programs = plan.buckets.map(bucketWords).map((elements) => {
      const [sent, ...summed] = programOf('one-shot', { ...plan, rank, elements, chunkElements: elements });
      return { sent, summed };
    });
  }

  send(bucket: number, step: number): void {
    this.#submitted.push({ bucket, step });
    this.#thread.times.start(bucket);
    const { sent } = this.#programs[bucket]!;
    if (sent !== undefined) this.#thread.execute(sent, { bucket, step, first: 0 });
    // The bucket occupies the link only until now, however much later its sum is read.
    this.#thread.times.end(bucket);
  }

  /** Reduces submitted buckets in order, up to and including the given one. */
  reduceUntil(lastBucket: number): void {
    while (this.#submitted.some(({ bucket }) => bucket === lastBucket)) {
      const { bucket, step } = this.#submitted.shift()!;
      for (const operation of this.#programs[bucket]!.summed)
        this.#thread.execute(operation, { bucket, step, first: 0 });
      this.#thread.state.finish(bucket);
    }
  }
}
