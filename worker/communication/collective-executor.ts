import type { SharedAllReduce } from './all-reduce.ts';
import type { ThreadSlots } from './arena.ts';
import { Chunks } from './chunks.ts';
import type { Step } from './collective/step.ts';
import { notFinite } from './failures.ts';
import { createKernel, type Kernel } from './reduce/kernel.ts';
import { SharedState } from './shared-state.ts';
import { TransferTimes } from './transfer-times.ts';
import { openStream } from './transport/connection.ts';
import { QueuedStream } from './transport/queued-stream.ts';
import type { Ring } from './transport/ring.ts';

/** The part of a bucket that a program sums. */
export interface Part {
  bucket: number;
  /** The first element of the part in the bucket. */
  first: number;
  /** Counts from 0 since the plan was opened. */
  step: number;
}

/**
 * Follows the programs of collective/ step by step. Every channel has one, and so has the compute thread, for small
 * buckets.
 */
export class CollectiveExecutor {
  readonly state: SharedState;
  readonly times: TransferTimes;
  readonly chunks: Chunks;
  readonly #shared: SharedAllReduce;
  readonly #slots: ThreadSlots;
  readonly #kernel: Kernel;

  /**
   * @param thread number of the channel; the compute thread has the number after the last channel
   * @param queue leads to another thread that writes for this one, if sockets buffer little; see
   * transport/queued-stream.ts
   */
  constructor(shared: SharedAllReduce, thread: number, queue?: Ring) {
    const { memory, arena, plan, connections } = shared;
    const slots = arena.channels[thread] ?? arena.computeThread;
    const streams = connections.map((connection, rank) => {
      const stream = openStream(connection);
      return stream && queue ? new QueuedStream(stream, rank, queue) : stream;
    });
    this.#shared = shared;
    this.#slots = slots;
    this.#kernel = createKernel(memory, slots.scratch);
    this.state = new SharedState(memory.buffer, plan.buckets.length);
    this.times = new TransferTimes(shared.times, plan.buckets.length, thread);
    this.chunks = new Chunks({
      streams,
      memory: memory.buffer,
      kernel: this.#kernel,
      slots,
      state: this.state,
      thread,
    });
  }

  /** Takes one step of a program. Throws {@link AllReduceError}. */
  follow(act: Step, { bucket, first, step }: Part): void {
    if (act.kind === 'flush') return this.chunks.flush(act.ahead);
    const offset = first + act.offset;
    const address = this.#shared.arena.buckets[bucket]! + 4 * offset;
    const bytes = 4 * act.length;
    if (act.kind === 'add') return this.#add(act.ranks, address, bytes, bucket, step);
    const name = { plan: this.#shared.number, step, bucket, content: act.content, offset };
    if (act.kind === 'send') return this.chunks.send(act.to, name, address, bytes);
    const place = act.content === 'sum' ? address : this.#received(act.from);
    return this.times.timed(bucket, act.from, () => this.chunks.receive(act.from, name, place, bytes));
  }

  /** Adds in the order of schedule/tree.ts. The sum replaces this rank's local gradient. */
  #add(ranks: readonly number[], address: number, bytes: number, bucket: number, step: number): void {
    if (ranks.length === 1) return;
    const { memory, plan, rank } = this.#shared;
    const sources = ranks.map((from) => (from === rank ? address : this.#received(from)));
    if (this.#kernel.sum(address, sources, bytes)) return;
    // Only the rank that adds has all local gradients, so only this rank can tell whose numbers are not finite.
    const isFinite = (source: number) => new Float32Array(memory.buffer, source, bytes / 4).every(Number.isFinite);
    const culprits = ranks.filter((_, i) => !isFinite(sources[i]!));
    throw notFinite(culprits, ranks.length, plan.buckets[bucket]!.layer, this.state.firstStep + step);
  }

  /** Address of the last message from a rank. */
  #received(from: number): number {
    return this.#slots.received + from * this.#slots.receivedStride;
  }
}
