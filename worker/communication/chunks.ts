import { headerBytes, type ThreadSlots } from './arena.ts';
import type { Content } from './collective/step.ts';
import { unusable } from './failures.ts';
import type { Kernel } from './reduce/kernel.ts';
import { fromRecord, type SharedState } from './shared-state.ts';
import { Broken, type Stream } from './transport/stream.ts';
import { waitFor } from './waiting.ts';

/** Says which numbers a message carries. Both ends know this beforehand. */
export interface ChunkName {
  /** Number of the plan, from 0 in the order in which the group has opened plans. */
  plan: number;
  step: number;
  bucket: number;
  /** `turn` carries no numbers: by it rank 0 says which bucket comes next. */
  content: Content | 'turn';
  /** In elements. For a `turn`, the number of units of the bucket that are exchanged. */
  offset: number;
}

const contents: readonly ChunkName['content'][] = ['localGradient', 'sum', 'turn'];
const words = headerBytes / 4;
/** "HYP2" */
const magic = 0x32_50_59_48;

export interface ChunksOptions {
  /** The stream to each rank; undefined for this rank. */
  streams: readonly (Stream | undefined)[];
  memory: SharedArrayBuffer;
  kernel: Kernel;
  slots: ThreadSlots;
  state: SharedState;
  /** Number of the thread in `state`. */
  thread: number;
}

/**
 * Sends and receives messages over blocking streams. Each begins with a header of eight words: a magic number, plan and
 * content, step, bucket, offset, bytes, and a checksum of two words. The receiver knows which header has to come, so
 * any other is an error.
 */
export class Chunks {
  readonly #options: ChunksOptions;
  readonly #memory: Uint8Array;
  /** Three message headers: sent, received and expected. */
  readonly #headers: readonly Int32Array[];

  constructor(options: ChunksOptions) {
    const { memory, slots } = options;
    this.#options = options;
    this.#memory = new Uint8Array(memory);
    this.#headers = [0, 1, 2].map((i) => new Int32Array(memory, slots.headers + i * headerBytes, words));
  }

  /** Sends a message. Its memory must not change before the next {@link flush}. */
  send(to: readonly number[], name: ChunkName, address: number, bytes: number): void {
    this.#describe(0, name, address, bytes);
    for (const rank of to) this.#move('write', rank, name.bucket, 0, address, bytes);
  }

  /** Blocks until the memory of sent messages may change, except that of the last `ahead`. */
  flush(ahead = 0): void {
    try {
      for (const stream of this.#options.streams) stream?.flush(ahead);
    } catch (error) {
      const failure = this.#options.state.failure();
      throw error instanceof Broken && failure !== undefined ? fromRecord(failure) : error;
    }
  }

  /**
   * Receives a message into the memory at `address`. Throws an AllReduceError that blames `from` if another message
   * comes.
   */
  receive(from: number, name: ChunkName, address: number, bytes: number): void {
    this.#move('read', from, name.bucket, 1, address, bytes);
    this.#describe(2, name, address, bytes);
    const [, came, due] = this.#headers as [Int32Array, Int32Array, Int32Array];
    for (let word = 0; word < words; word++)
      if (came[word] !== due[word]) throw unusable(from, defect(came, due, name.bucket));
  }

  /**
   * Receives from rank 0 which bucket comes next, and how many of its units. `waiting` is a bucket that this channel has
   * ready; errors name it.
   */
  receiveTurn(plan: number, waiting: number): { bucket: number; units: number } {
    this.#move('read', 0, waiting, 1, 0, 0);
    const [, came, due] = this.#headers as [Int32Array, Int32Array, Int32Array];
    const [bucket, units] = [came[3]!, came[4]!];
    this.#describe(2, { plan, step: ~bucket, bucket, content: 'turn', offset: units }, 0, 0);
    for (let word = 0; word < words; word++) if (came[word] !== due[word]) throw unusable(0, defect(came, due, bucket));
    return { bucket, units };
  }

  #describe(header: number, { plan, step, bucket, content, offset }: ChunkName, address: number, bytes: number): void {
    const text = this.#headers[header]!;
    text[0] = magic;
    text[1] = (plan << 8) | contents.indexOf(content);
    text[2] = step;
    text[3] = bucket;
    text[4] = offset;
    text[5] = bytes;
    const { kernel, slots } = this.#options;
    kernel.checksum(address, bytes, slots.headers + header * headerBytes + 24);
  }

  #move(way: 'write' | 'read', rank: number, bucket: number, header: number, address: number, bytes: number): void {
    const { streams, slots } = this.#options;
    const start = slots.headers + header * headerBytes;
    const text = this.#memory.subarray(start, start + headerBytes);
    const payload = this.#memory.subarray(address, address + bytes);
    waitFor({ ...this.#options, rank, bucket }, () => streams[rank]![way](text, payload));
  }
}

function defect(came: Int32Array, due: Int32Array, bucket: number): string {
  if (came[0] !== due[0]) return 'it is no part of a gradient';
  if (came.subarray(0, 6).every((word, i) => word === due[i]))
    return 'its checksum does not match, so bytes were changed on the way';
  return `another part was due in bucket ${bucket}`;
}
