import type { Ring } from './ring.ts';
import type { Stream } from './stream.ts';

/** Queue record: destination rank, payload address and payload length (one word each), then the message header. */
const recordWords = 11;
const headerWords = 3;

/**
 * A stream that hands its writes to a sender thread, so that the caller can go on to read. A direct write blocks if the
 * message is larger than the socket buffer, which may be only 100 KiB. If all ranks were blocked in a write, no rank
 * would read, and the ranks would deadlock.
 */
export class QueuedStream implements Stream {
  readonly #socket: Stream;
  readonly #rank: number;
  readonly #queue: Ring;

  /** @param queue the sender thread's queue. All streams of one writing thread share it. */
  constructor(socket: Stream, rank: number, queue: Ring) {
    this.#socket = socket;
    this.#rank = rank;
    this.#queue = queue;
  }

  /** `payload` must be in memory that is shared with the sender thread, and must not change until {@link flush}. */
  write(header: Uint8Array, payload: Uint8Array): void {
    const record = new Uint32Array(recordWords);
    record.set([this.#rank, payload.byteOffset, payload.length]);
    new Uint8Array(record.buffer, 4 * headerWords).set(header);
    this.#queue.wait(() => this.#queue.freeBytes >= record.byteLength);
    this.#queue.put(new Uint8Array(record.buffer));
  }

  read(header: Uint8Array, payload: Uint8Array): void {
    this.#socket.read(header, payload);
  }

  /** Waits until at most `maxPending` messages are unsent, counted over all streams that share the queue. */
  flush(maxPending: number): void {
    this.#queue.wait(() => this.#queue.filled <= maxPending * 4 * recordWords);
  }
}

/** Drains the queue forever, calling `write` for each message. Payloads are stored in `memory`. */
export function writeQueued(
  queue: Ring,
  memory: SharedArrayBuffer,
  write: (rank: number, bucket: number, header: Uint8Array, payload: Uint8Array) => void,
): never {
  const record = new Uint32Array(recordWords);
  const bytes = new Uint8Array(record.buffer);
  for (;;) {
    queue.wait(() => queue.filled >= bytes.length);
    queue.peek(bytes);
    const [rank, address, length] = record as unknown as [number, number, number];
    write(rank, record[headerWords + 3]!, bytes.subarray(4 * headerWords), new Uint8Array(memory, address, length));
    queue.take(bytes.length);
  }
}
