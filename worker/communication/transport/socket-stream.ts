import { readvSync, writevSync } from 'node:fs';
import { ConnectionClosedError, type Stream } from './stream.ts';

/**
 * A connected socket whose reads and writes block. Threads share the file descriptor, so one thread can write while
 * another reads.
 */
export class SocketStream implements Stream {
  readonly #descriptor: number;

  constructor(descriptor: number) {
    this.#descriptor = descriptor;
  }

  write(header: Uint8Array, payload: Uint8Array): void {
    this.#moveAll(writevSync, header, payload);
  }

  read(header: Uint8Array, payload: Uint8Array): void {
    this.#moveAll(readvSync, header, payload);
  }

  flush(): void {} // the kernel has already copied the data

  /** Loops to handle short reads and writes. */
  #moveAll(move: typeof readvSync | typeof writevSync, header: Uint8Array, payload: Uint8Array): void {
    const total = header.length + payload.length;
    for (let moved = 0; moved < total; ) {
      const rest = payload.subarray(Math.max(0, moved - header.length));
      const count = this.#move(move, moved < header.length ? [header.subarray(moved), rest] : [rest]);
      if (count === 0) throw new ConnectionClosedError('it closed the connection');
      moved += count;
    }
  }

  #move(move: typeof readvSync | typeof writevSync, views: Uint8Array[]): number {
    try {
      return move(this.#descriptor, views);
    } catch (cause) {
      throw new ConnectionClosedError(`the connection broke (${(cause as NodeJS.ErrnoException).code})`, { cause });
    }
  }
}
