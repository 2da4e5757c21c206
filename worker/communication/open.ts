import type { AllReduce, SharedAllReduce } from './all-reduce.ts';
import { AllReduceError } from './all-reduce-error.ts';
import { programOf } from './collective/program.ts';
import type { Step } from './collective/step.ts';
import { CollectiveExecutor } from './collective-executor.ts';
import { fromRecord, type SharedState, toRecord } from './shared-state.ts';

/**
 * The main thread names the missing rank after the timeout. If it does not, the compute thread gives up after so much
 * more time.
 */
const graceMs = 5000;

/**
 * Opens the exchange for the compute thread, or any other thread that may block. It begins with `firstStep` of the
 * training.
 */
export function openAllReduce(shared: SharedAllReduce, firstStep = 0): AllReduce {
  const { memory, arena, plan, routes, timeoutMs } = shared;
  const thread = new CollectiveExecutor(shared, arena.channels.length);
  const { state, times } = thread;
  state.firstStep = firstStep;
  const small = new SmallBuckets(shared, thread);
  const numbers = arena.buckets.map((at, b) => new Float32Array(memory.buffer, at, plan.buckets[b]!.elements));
  return {
    outgoing: (bucket) => numbers[bucket]!,
    sum: (bucket) => numbers[bucket]!,
    transfer: (bucket) => times.read(bucket),
    submit(bucket) {
      const route = routes[bucket]!;
      const step = state.submit(bucket, route.by === 'channels' ? route.units.length : 0) - 1;
      if (route.by === 'computeThread') orFail(state, () => small.send(bucket, step));
    },
    await(bucket) {
      const started = performance.now();
      if (routes[bucket]!.by === 'computeThread') orFail(state, () => small.sumUntil(bucket));
      const outcome = state.wait(bucket, timeoutMs + graceMs);
      if (outcome === undefined) {
        throw new AllReduceError('allReduceTimeout', `bucket ${bucket} was not summed within ${timeoutMs / 1000} s`);
      }
      if (outcome !== 'done') throw fromRecord(outcome);
      return (performance.now() - started) / 1000;
    },
  };
}

/** Runs `act`. If it fails, the exchange ends for all threads. */
function orFail(state: SharedState, act: () => void): void {
  try {
    act();
  } catch (error) {
    if (error instanceof AllReduceError) state.fail(toRecord(error));
    throw error;
  }
}

/**
 * Exchanges small buckets on the compute thread, since waking another thread would take longer than sending them.
 * `send` sends this rank's local gradient to all others. Theirs wait in the buffers of the sockets until `sumUntil` reads
 * them, in the order in which all ranks submit.
 */
class SmallBuckets {
  readonly #thread: CollectiveExecutor;
  /** For each bucket, the step that `send` takes, and the steps that `sumUntil` takes. */
  readonly #programs: readonly { sent: Step | undefined; summed: readonly Step[] }[];
  readonly #submitted: { bucket: number; step: number }[] = [];

  constructor({ plan, rank }: SharedAllReduce, thread: CollectiveExecutor) {
    this.#thread = thread;
    this.#programs = plan.buckets.map(({ elements }) => {
      const [sent, ...summed] = programOf('one-shot', { ...plan, rank, elements, chunkElements: elements });
      return { sent, summed };
    });
  }

  send(bucket: number, step: number): void {
    this.#submitted.push({ bucket, step });
    this.#thread.times.start(bucket);
    const { sent } = this.#programs[bucket]!;
    if (sent !== undefined) this.#thread.follow(sent, { bucket, step, first: 0 });
  }

  /** Sums the submitted buckets in their order, up to `wanted`. */
  sumUntil(wanted: number): void {
    while (this.#submitted.some(({ bucket }) => bucket === wanted)) {
      const { bucket, step } = this.#submitted.shift()!;
      for (const act of this.#programs[bucket]!.summed) this.#thread.follow(act, { bucket, step, first: 0 });
      this.#thread.times.end(bucket);
      this.#thread.state.finish(bucket);
    }
  }
}
