import { corruptFrameError, peerLostError } from '../errors/all-reduce-error.ts';
import { headerBytes, type ThreadSlots } from './arena.ts';
import type { Content } from './collective/step.ts';
import type { Kernel } from './reduce/kernel.ts';
import { fromRecord, type SharedState, toRecord } from './shared-state.ts';
import { ConnectionClosedError, type Stream } from './transport/stream.ts';

/** Identifies the payload of a message. The sender and the receiver both know the id in advance. */
export interface ChunkId {
  /** Zero-based number of the all-reduce plan. It grows each time that the ranks switch to a new plan. */
  plan: number;
  step: number;
  bucket: number;
  /** The kind of payload. A `turn` message has no payload: it proposes or announces the bucket to reduce next. */
  content: Content | 'turn';
  /** The payload's offset in elements. A `turn` message uses this field for the number of slices to reduce. */
  offset: number;
}

const contents: readonly ChunkId['content'][] = ['localGradient', 'sum', 'turn'];
const words = headerBytes / 4;
/** "HYP2" in little-endian ASCII. */
const magic = 0x32_50_59_48;

export interface ChunkTransportOptions {
  /** The stream to each rank; undefined for this rank. */
  streams: readonly (Stream | undefined)[];
  memory: SharedArrayBuffer;
  kernel: Kernel;
  slots: ThreadSlots;
  state: SharedState;
  /** Thread index in `state`. */
  thread: number;
}

/**
 * Sends and receives messages over blocking streams. A message header has eight words: magic number, plan and content,
 * step, bucket, offset, byte length, and a two-word checksum. The receiver knows which header to expect, and rejects a
 * message with a different header.
 */
export class ChunkTransport {
  readonly #options: ChunkTransportOptions;
  readonly #memory: Uint8Array;
  /** Three message headers: sent, received and expected. */
  readonly #headers: readonly Int32Array[];

  constructor(options: ChunkTransportOptions) {
    const { memory, slots } = options;
    this.#options = options;
    this.#memory = new Uint8Array(memory);
    this.#headers = [0, 1, 2].map((i) => new Int32Array(memory, slots.headers + i * headerBytes, words));
  }

  /** Sends a message. Its memory must not change before the next {@link flush}. */
  send(to: readonly number[], name: ChunkId, address: number, bytes: number): void {
    this.#encodeHeader(0, name, address, bytes);
    for (const rank of to) this.#transfer('write', rank, name.bucket, 0, address, bytes);
  }

  /** Blocks until the buffers of the sent messages can be reused. The last `maxPending` messages may stay in flight. */
  flush(maxPending = 0): void {
    try {
      for (const stream of this.#options.streams) stream?.flush(maxPending);
    } catch (error) {
      const failure = this.#options.state.failure();
      throw error instanceof ConnectionClosedError && failure !== undefined ? fromRecord(failure) : error;
    }
  }

  /** Receives a message into `address`. Throws an AllReduceError that blames `from` if the message is unexpected. */
  receive(from: number, name: ChunkId, address: number, bytes: number): void {
    this.#transfer('read', from, name.bucket, 1, address, bytes);
    this.#verifyHeader(from, name, address, bytes);
  }

  /**
   * Receives a `turn` message. From rank 0, it announces the next bucket and how many of its slices to reduce. From any
   * other rank, it proposes a bucket.
   * @param waiting a bucket that is ready on this rank. It is used only in error messages.
   */
  receiveTurn(from: number, plan: number, waiting: number): { bucket: number; slices: number } {
    this.#transfer('read', from, waiting, 1, 0, 0);
    const bucket = this.#headers[1]![3]!;
    const slices = this.#headers[1]![4]!;
    this.#verifyHeader(from, { plan, step: ~bucket, bucket, content: 'turn', offset: slices }, 0, 0);
    return { bucket, slices };
  }

  #verifyHeader(from: number, name: ChunkId, address: number, bytes: number): void {
    this.#encodeHeader(2, name, address, bytes);
    const [, actual, expected] = this.#headers as [Int32Array, Int32Array, Int32Array];
    for (let word = 0; word < words; word++)
      if (actual[word] !== expected[word])
        throw corruptFrameError(from, describeMismatch(actual, expected, name.bucket));
  }

  #encodeHeader(
    header: number,
    { plan, step, bucket, content, offset }: ChunkId,
    address: number,
    bytes: number,
  ): void {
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

  #transfer(
    direction: 'write' | 'read',
    rank: number,
    bucket: number,
    header: number,
    address: number,
    bytes: number,
  ): void {
    const { streams, slots } = this.#options;
    const start = slots.headers + header * headerBytes;
    const text = this.#memory.subarray(start, start + headerBytes);
    const payload = this.#memory.subarray(address, address + bytes);
    waitFor({ ...this.#options, rank, bucket }, () => streams[rank]![direction](text, payload));
  }
}

function describeMismatch(actual: Int32Array, expected: Int32Array, bucket: number): string {
  if (actual[0] !== expected[0]) return 'invalid magic number';
  if (actual.subarray(0, 6).every((word, i) => word === expected[i]))
    return 'checksum mismatch, the data was corrupted in transit';
  return `unexpected chunk in bucket ${bucket}`;
}

/** If a connection breaks, a thread waits this long for the main thread to find the root cause. */
const rootCauseTimeoutMs = 5000;

export interface Waiting {
  state: SharedState;
  thread: number;
  rank: number;
  bucket: number;
}

/**
 * Runs a blocking `operation`, and records the wait so that the main thread can detect a hang. If the connection
 * breaks, throws an error with the root cause.
 */
export function waitFor({ state, thread, rank, bucket }: Waiting, operation: () => void): void {
  state.block(thread, rank, bucket);
  try {
    operation();
  } catch (error) {
    if (!(error instanceof ConnectionClosedError)) throw error;
    throw fromRecord(state.suspect(rank, toRecord(peerLostError(rank, error.message)), rootCauseTimeoutMs));
  }
  state.unblock(thread);
}
