import { nonFiniteError } from '../errors/all-reduce-error.ts';
import type { SharedAllReduce } from './all-reduce.ts';
import type { ThreadSlots } from './arena.ts';
import { ChunkTransport } from './chunks.ts';
import type { Step } from './collective/step.ts';
import { createKernel, type Kernel } from './reduce/kernel.ts';
import { SharedState } from './shared-state.ts';
import { TransferTimes } from './transfer-times.ts';
import { openStream } from './transport/connection.ts';
import { QueuedStream } from './transport/queued-stream.ts';
import type { Ring } from './transport/ring.ts';

/** Identifies the part of a gradient bucket that one collective reduces. */
export interface Part {
  bucket: number;
  /** Element offset in the bucket. */
  first: number;
  /** The training step, counted from 0 since the all-reduce plan was opened. */
  step: number;
}

/**
 * Runs the send, receive and add steps of the algorithms in collective/. Each communication thread has an instance. The
 * compute thread also has an instance, which reduces small buckets.
 */
export class CollectiveExecutor {
  readonly state: SharedState;
  readonly times: TransferTimes;
  readonly chunks: ChunkTransport;
  readonly #shared: SharedAllReduce;
  readonly #slots: ThreadSlots;
  readonly #kernel: Kernel;

  /**
   * @param thread the index of this executor's thread. With n communication threads, their indices are 0 to n − 1, and
   *   the compute thread has the index n.
   * @param queue if set, a sender thread takes writes from this queue and sends them. See transport/queued-stream.ts.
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
    this.chunks = new ChunkTransport({
      streams,
      memory: memory.buffer,
      kernel: this.#kernel,
      slots,
      state: this.state,
      thread,
    });
  }

  /** Executes one send, receive, add or flush operation. Throws `AllReduceError`. */
  execute(operation: Step, { bucket, first, step }: Part): void {
    if (operation.kind === 'flush') return this.chunks.flush(operation.maxPending);
    const offset = first + operation.offset;
    const address = this.#shared.arena.buckets[bucket]! + 4 * offset;
    const bytes = 4 * operation.length;
    if (operation.kind === 'add') return this.#add(operation.ranks, address, bytes, bucket, step);
    const { content, label = operation.offset } = operation;
    const name = { plan: this.#shared.number, step, bucket, content, offset: first + label };
    if (operation.kind === 'send') return this.chunks.send(operation.to, name, address, bytes);
    const destination = content === 'sum' ? address : this.#received(operation.from);
    return this.times.timed(bucket, operation.from, () =>
      this.chunks.receive(operation.from, name, destination, bytes),
    );
  }

  /** Sums the chunks of `ranks` in place. The order of the additions is fixed, and testing/tree.ts defines it. */
  #add(ranks: readonly number[], address: number, bytes: number, bucket: number, step: number): void {
    if (ranks.length === 1) return;
    const { memory, plan, rank } = this.#shared;
    const sources = ranks.map((from) => (from === rank ? address : this.#received(from)));
    const isBfloat16 = plan.buckets[bucket]!.elementBytes === 2;
    if (this.#kernel.sum(address, sources, bytes, isBfloat16)) return;
    const wordsAt = (start: number) => new Uint32Array(memory.buffer, start, bytes / 4);
    // This bit pattern is NaN whether it is read as one float32 or as two bfloat16 values.
    if (plan.propagatesNonFinite) return void wordsAt(address).fill(0x7fc0_7fc0);
    // The sum is not finite, so find out which ranks sent NaN or infinite values. This check must run here, because no
    // other rank has all inputs of the sum.
    const exponents = isBfloat16 ? [0x7f80_0000, 0x7f80] : [0x7f80_0000];
    const isFinite = (source: number) =>
      exponents.every((bits) => wordsAt(source).every((word) => (word & bits) !== bits));
    const culprits = ranks.filter((_, i) => !isFinite(sources[i]!));
    throw nonFiniteError(culprits, ranks.length, plan.buckets[bucket]!.layer, this.state.firstStep + step);
  }

  #received(from: number): number {
    return this.#slots.received + from * this.#slots.receivedStride;
  }
}
