/**
 * Blocking I/O on node:net sockets, for worker threads.
 *
 * The event loop costs 20 to 60 µs per message, and a blocking call less than 1 µs. Node's APIs for blocking mode and
 * file descriptors are undocumented, but have worked since 2011. {@link canBlock} checks for them.
 *
 * Node cannot wake a thread that is blocked in a read: `terminate` and closing the socket have no effect, and
 * `process.exit` hangs. `shutdown(2)` would work, but Node does not expose it. `connect(2)` with `AF_UNSPEC` also
 * resets the connection and wakes all waiters, and Node makes that call to disconnect a UDP socket. So {@link reset}
 * wraps the descriptor in a temporary UDP handle and disconnects the handle.
 */

import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { readvSync, writevSync } from 'node:fs';
import { createServer, type Server, type Socket } from 'node:net';
import { loopbackAddress } from '@hayate/crds/ip-families.ts';
import { ConnectionClosedError, type Stream } from './stream.ts';

interface StreamHandle {
  fd: number;
  reading: boolean;
  readStop(): number;
  setBlocking(isBlocking: boolean): number;
}

interface DatagramHandle {
  open(descriptor: number): number;
  disconnect(): number;
}

const handleOf = (socket: Socket | Server) => (socket as unknown as { _handle: Partial<StreamHandle> | null })._handle;

/** Whether this Node version and platform support blocking socket calls, and waking a blocked thread. */
export async function canBlock(platform = process.platform): Promise<boolean> {
  // Only Linux resets a TCP connection on connect(AF_UNSPEC). Elsewhere a blocked thread could never be woken.
  if (platform !== 'linux') return false;
  const server = createServer().listen(0, loopbackAddress());
  await once(server, 'listening');
  const handle = handleOf(server);
  const has = typeof handle?.setBlocking === 'function' && typeof handle.readStop === 'function';
  const isUsable = has && typeof handle.fd === 'number' && datagramHandle() !== undefined;
  server.close();
  return isUsable;
}

/**
 * Detaches a connected socket from the event loop and returns its file descriptor. The caller must keep a reference to
 * `socket`, since Node closes garbage-collected sockets.
 */
export function makeBlocking(socket: Socket): number {
  socket.pause();
  const handle = handleOf(socket) as StreamHandle;
  handle.readStop();
  // Pretend that a read is in progress, so that Node's stream does not start reading again.
  handle.reading = true;
  const problem = handle.setBlocking(true);
  if (problem !== 0) throw new Error(`could not switch the socket to blocking mode: error ${problem}`);
  return handle.fd;
}

/** Resets the connection, so that blocked threads at both ends wake with an error. Returns false on failure. */
export function reset(descriptor: number): boolean {
  const handle = datagramHandle();
  // Leave the UDP handle open. Closing it would close `descriptor`, which the TCP socket still owns.
  return handle !== undefined && handle.open(descriptor) === 0 && handle.disconnect() === 0;
}

function datagramHandle(): DatagramHandle | undefined {
  const socket = createSocket('udp4');
  const state = Object.getOwnPropertySymbols(socket)
    .map((symbol) => (socket as unknown as Record<symbol, unknown>)[symbol])
    .find((value) => typeof (value as { handle?: DatagramHandle } | null)?.handle?.disconnect === 'function');
  return (state as { handle: DatagramHandle } | undefined)?.handle;
}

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
