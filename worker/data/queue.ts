import { type DType, elementsOf, type HostData } from '../engine/tensor.ts';

/** The tensors that a graph takes, in its order. */
export interface PreparedBatch {
  samples: number;
  /** Valid until the next batch is asked for. */
  feeds: readonly HostData[];
}

/** Type and shape of a tensor in a whole batch. */
export interface Slice {
  dtype: DType;
  shape: readonly number[];
}

/** Batches that the data thread has read for the compute thread, in shared memory. */
export interface BatchQueue {
  parts: readonly Slice[];
  slots: number;
  /** See the constants below; then the samples of the batch in each slot. */
  counters: Int32Array<SharedArrayBuffer>;
  memory: SharedArrayBuffer;
}

/** Counts of batches that the writer has written, and that the reader has released. */
const written = 0;
const released = 1;
/** The reader waits for a change of this one: it counts batches and the end of the queue. */
const news = 2;
/** Number of an {@link End}; 0 while batches may follow. */
const ended = 3;
const firstSlot = 4;

const ends = ['open', 'done', 'failed'] as const;
/** How a queue ended. */
export type End = Exclude<(typeof ends)[number], 'open'>;

/** The step computes on one batch, the next one is ready, and the data thread writes a third. */
const minSlots = 3;
const maxSlots = 64;
/** Bytes of small batches that are read ahead, so that the threads need not wake each other in every step. */
const defaultBytes = 4 << 20;

const aligned = (part: Slice) => Math.ceil((4 * elementsOf(part.shape)) / 64) * 64;

/** How many batches a queue holds, and its bytes. */
export function queueSize(parts: readonly Slice[]): { slots: number; bytes: number } {
  const batchBytes = parts.reduce((sum, part) => sum + aligned(part), 0);
  const slots = Math.min(maxSlots, Math.max(minSlots, Math.floor(defaultBytes / Math.max(1, batchBytes))));
  return { slots, bytes: slots * batchBytes };
}

/** A new queue, in the memory of an earlier one if that is large enough and not in use any more. */
export function makeQueue(parts: readonly Slice[], earlier?: SharedArrayBuffer): BatchQueue {
  const { slots, bytes } = queueSize(parts);
  return {
    parts,
    slots,
    counters: new Int32Array(new SharedArrayBuffer(4 * (firstSlot + slots))),
    memory: earlier !== undefined && earlier.byteLength >= bytes ? earlier : new SharedArrayBuffer(bytes),
  };
}

/**
 * Writes all batches into the queue, waiting while it is full, and then marks its end. If reading the batches fails,
 * `onFailure` is called before the queue is marked as failed.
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
      if (next.done === true) return endQueue(queue, 'done');
      const { samples, feeds } = next.value;
      feeds.forEach((feed, part) => tensors[done % slots]?.[part]?.set(feed));
      counters[firstSlot + (done % slots)] = samples;
      done += 1;
      Atomics.store(counters, written, done);
      tell(queue);
    }
  } catch (error) {
    onFailure(error);
    endQueue(queue, 'failed');
  }
}

/** Marks the end of the queue. The writer calls it, or the thread that has terminated the writer. */
export function endQueue(queue: BatchQueue, end: End): void {
  Atomics.store(queue.counters, ended, ends.indexOf(end));
  tell(queue);
}

function tell({ counters }: BatchQueue): void {
  Atomics.add(counters, news, 1);
  Atomics.notify(counters, news);
}

/** Reads the batches of a queue without copying them. */
export async function* readBatches(queue: BatchQueue): AsyncGenerator<PreparedBatch, End, undefined> {
  const { counters, slots, parts } = queue;
  const tensors = tensorsOf(queue);
  const whole = parts[0]?.shape[0] ?? 1;
  for (let done = 0; ; done++) {
    for (;;) {
      const seen = Atomics.load(counters, news);
      const end = ends[Atomics.load(counters, ended)];
      if (Atomics.load(counters, written) > done) break;
      if (end === 'done' || end === 'failed') return end;
      await Atomics.waitAsync(counters, news, seen).value;
    }
    const samples = counters[firstSlot + (done % slots)] as number;
    const feeds = tensors[done % slots] as readonly HostData[];
    const cut = (feed: HostData) => feed.subarray(0, (feed.length / whole) * samples);
    yield { samples, feeds: samples === whole ? feeds : feeds.map(cut) };
    Atomics.store(counters, released, done + 1);
    const free = slots - (Atomics.load(counters, written) - done - 1);
    // A waiting writer is woken when there is space for several small batches, not for each.
    if (free >= slots / 4) Atomics.notify(counters, released);
  }
}

/** The tensors of each slot. */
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

function tensorIn(memory: SharedArrayBuffer, offset: number, part: Slice): HostData {
  if (part.dtype === 'float32') return new Float32Array(memory, offset, elementsOf(part.shape));
  if (part.dtype === 'int32') return new Int32Array(memory, offset, elementsOf(part.shape));
  return new Uint8Array(memory, offset, elementsOf(part.shape));
}
