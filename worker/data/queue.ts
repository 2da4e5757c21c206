import { type DType, elementsOf, type HostData } from '../engine/tensor.ts';
import type { Preprocessing } from '../program/pixels.ts';

/** A batch, converted to the input tensors of a graph. `feeds` has the same order as the graph's inputs. */
export interface PreparedBatch {
  samples: number;
  /** Valid until the next batch is requested. */
  feeds: readonly HostData[];
  /** The index of each sample, if the batch is from an indexed validation dataset. Valid as long as `feeds`. */
  indices?: ArrayLike<number>;
}

export interface TensorSpec {
  dtype: DType;
  shape: readonly number[];
  /** If set, the tensor is uint8 on the host. */
  preprocessing?: Preprocessing;
}

/** A ring buffer in shared memory that passes batches from the data thread to the compute thread. */
export interface BatchQueue {
  parts: readonly TensorSpec[];
  slots: number;
  /** Four counters (`written`, `released`, `wakeups`, `ended`), followed by the number of samples in each slot. */
  counters: Int32Array<SharedArrayBuffer>;
  /** For each slot, the {@link PreparedBatch.indices} of a full batch. They start with −1 if the batch has none. */
  indices: Float64Array<SharedArrayBuffer>;
  memory: SharedArrayBuffer;
}

/** Indices into `counters`: how many batches the writer has written, and how many the reader has released. */
const written = 0;
const released = 1;
/** Index of the counter that the reader waits on. It is incremented for each batch and when the queue closes. */
const wakeups = 2;
/** Index of the queue's state, which is 0 while the queue is open. */
const ended = 3;
const firstSlot = 4;

const ends = ['open', 'done', 'failed'] as const;
export type QueueOutcome = Exclude<(typeof ends)[number], 'open'>;

/** A queue holds at least three micro-batches: one in use, one ready, and one being written. */
const minSlots = 3;
const maxSlots = 64;
/** Target size of a queue. Many small batches fit in it, so the writer and reader rarely need to wake each other. */
const defaultBytes = 4 << 20;

const aligned = (part: TensorSpec) => Math.ceil(((part.preprocessing ? 1 : 4) * elementsOf(part.shape)) / 64) * 64;

const batchSizeOf = (parts: readonly TensorSpec[]) => parts[0]?.shape[0] ?? 1;

export function queueSize(parts: readonly TensorSpec[]): { slots: number; bytes: number } {
  const batchBytes = parts.reduce((sum, part) => sum + aligned(part), 0);
  const slots = Math.min(maxSlots, Math.max(minSlots, Math.floor(defaultBytes / Math.max(1, batchBytes))));
  return { slots, bytes: slots * batchBytes };
}

/** Creates a queue. Reuses the buffer `earlier` if it is large enough; that buffer must no longer be in use. */
export function createQueue(parts: readonly TensorSpec[], earlier?: SharedArrayBuffer): BatchQueue {
  const { slots, bytes } = queueSize(parts);
  return {
    parts,
    slots,
    counters: new Int32Array(new SharedArrayBuffer(4 * (firstSlot + slots))),
    indices: new Float64Array(new SharedArrayBuffer(8 * slots * batchSizeOf(parts))),
    memory: earlier !== undefined && earlier.byteLength >= bytes ? earlier : new SharedArrayBuffer(bytes),
  };
}

/**
 * Writes all batches, waiting while the queue is full, and then closes the queue. If the iterator throws, `onFailure`
 * is called before the queue is marked as failed.
 */
export async function writeBatches(
  queue: BatchQueue,
  batches: AsyncIterator<PreparedBatch, unknown>,
  onFailure: (error: unknown) => void,
): Promise<void> {
  const { counters, slots } = queue;
  const tensors = tensorsOf(queue);
  try {
    let done = 0;
    for (;;) {
      for (let free = Atomics.load(counters, released); done - free >= slots; free = Atomics.load(counters, released)) {
        await Atomics.waitAsync(counters, released, free).value;
      }
      const next = await batches.next();
      if (next.done === true) return closeQueue(queue, 'done');
      const { samples, feeds, indices = [-1] } = next.value;
      queue.indices.set(indices, (done % slots) * batchSizeOf(queue.parts));
      feeds.forEach((feed, part) => tensors[done % slots]?.[part]?.set(feed));
      counters[firstSlot + (done % slots)] = samples;
      done += 1;
      Atomics.store(counters, written, done);
      notifyReader(queue);
    }
  } catch (error) {
    onFailure(error);
    closeQueue(queue, 'failed');
  }
}

/** Marks the queue as done or failed, and wakes the reader. */
export function closeQueue(queue: BatchQueue, end: QueueOutcome): void {
  Atomics.store(queue.counters, ended, ends.indexOf(end));
  notifyReader(queue);
}

function notifyReader({ counters }: BatchQueue): void {
  Atomics.add(counters, wakeups, 1);
  Atomics.notify(counters, wakeups);
}

/** Reads the batches of a queue without copying them. */
export async function* readBatches(queue: BatchQueue): AsyncGenerator<PreparedBatch, QueueOutcome, undefined> {
  const { counters, slots, parts } = queue;
  const tensors = tensorsOf(queue);
  const full = batchSizeOf(parts);
  for (let done = 0; ; done++) {
    for (;;) {
      const seen = Atomics.load(counters, wakeups);
      const end = ends[Atomics.load(counters, ended)];
      if (Atomics.load(counters, written) > done) break;
      if (end === 'done' || end === 'failed') return end;
      await Atomics.waitAsync(counters, wakeups, seen).value;
    }
    const samples = counters[firstSlot + (done % slots)] as number;
    const feeds = tensors[done % slots] as readonly HostData[];
    const cut = (feed: HostData) => feed.subarray(0, (feed.length / full) * samples);
    const indices = queue.indices.subarray((done % slots) * full).subarray(0, samples);
    yield { samples, feeds: samples === full ? feeds : feeds.map(cut), ...(indices[0] !== -1 && { indices }) };
    Atomics.store(counters, released, done + 1);
    const free = slots - (Atomics.load(counters, written) - done - 1);
    // Wake the writer only once several slots are free, to avoid a wakeup for every small batch.
    if (free >= slots / 4) Atomics.notify(counters, released);
  }
}

function tensorsOf({ parts, slots, memory }: BatchQueue): HostData[][] {
  let offset = 0;
  return Array.from({ length: slots }, () =>
    parts.map((part) => {
      const tensor = tensorIn(memory, offset, part);
      offset += aligned(part);
      return tensor;
    }),
  );
}

function tensorIn(memory: SharedArrayBuffer, offset: number, part: TensorSpec): HostData {
  if (part.preprocessing) return new Uint8Array(memory, offset, elementsOf(part.shape));
  if (part.dtype === 'float32') return new Float32Array(memory, offset, elementsOf(part.shape));
  if (part.dtype === 'int32') return new Int32Array(memory, offset, elementsOf(part.shape));
  return new Uint8Array(memory, offset, elementsOf(part.shape));
}
