import type { Duplex } from 'node:stream';
import { Ring } from './ring.ts';
import type { Stream } from './stream.ts';

/** The size of each ring buffer. It is large enough for several all-reduce messages. */
const capacityBytes = 2 << 20;
const chunkBytes = 64 << 10;

/** A blocking stream on two ring buffers. Another thread's event loop does the actual I/O: see {@link pump}. */
export class RingStream implements Stream {
  readonly #incoming: Ring;
  readonly #outgoing: Ring;

  constructor(incoming: Ring, outgoing: Ring) {
    this.#incoming = incoming;
    this.#outgoing = outgoing;
  }

  write(header: Uint8Array, payload: Uint8Array): void {
    for (let rest of [header, payload])
      while (rest.length > 0) {
        this.#outgoing.wait(() => this.#outgoing.freeBytes > 0);
        rest = rest.subarray(this.#outgoing.put(rest));
      }
  }

  read(header: Uint8Array, payload: Uint8Array): void {
    for (let rest of [header, payload])
      while (rest.length > 0) {
        this.#incoming.wait(() => this.#incoming.filled > 0);
        const count = Math.min(rest.length, this.#incoming.filled);
        this.#incoming.peek(rest.subarray(0, count));
        this.#incoming.take(count);
        rest = rest.subarray(count);
      }
  }

  flush(): void {} // write() has already copied the data
}

/** Copies bytes between `stream` and two new ring buffers until the stream or a ring is closed. */
export function pump(stream: Duplex): { incoming: SharedArrayBuffer; outgoing: SharedArrayBuffer } {
  const incoming = Ring.ofCapacity(capacityBytes);
  const outgoing = Ring.ofCapacity(capacityBytes);
  const end = () => {
    incoming.close();
    outgoing.close();
    // End the stream first, because destroying a gRPC call does not notify the peer.
    stream.end();
    stream.destroy();
  };
  stream.on('close', end);
  receive(stream, incoming).catch(end);
  send(stream, outgoing).catch(end);
  return { incoming: incoming.memory, outgoing: outgoing.memory };
}

async function receive(stream: Duplex, ring: Ring): Promise<void> {
  for await (const chunk of stream) {
    for (let rest = chunk as Uint8Array; rest.length > 0; ) {
      await ring.waitAsync(() => ring.freeBytes > 0);
      rest = rest.subarray(ring.put(rest));
    }
  }
  ring.close();
}

async function send(stream: Duplex, ring: Ring): Promise<never> {
  for (;;) {
    await ring.waitAsync(() => ring.filled > 0);
    const chunk = Buffer.allocUnsafeSlow(Math.min(ring.filled, chunkBytes));
    ring.peek(chunk);
    ring.take(chunk.length);
    await new Promise((taken) => stream.write(chunk, taken));
  }
}
