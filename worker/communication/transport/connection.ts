import { reset, SocketStream } from './blocking-socket.ts';
import { Ring } from './ring.ts';
import { RingStream } from './ring-stream.ts';
import type { Stream } from './stream.ts';

/** A data connection for worker threads: a blocking socket, or two ring buffers serviced by an event loop. */
export type Connection =
  | { kind: 'socket'; descriptor: number; isWithinHost: boolean }
  | { kind: 'rings'; incoming: SharedArrayBuffer; outgoing: SharedArrayBuffer };

export function openStream(connection: Connection | undefined): Stream | undefined {
  if (connection?.kind === 'socket') return new SocketStream(connection.descriptor);
  return connection && new RingStream(new Ring(connection.incoming), new Ring(connection.outgoing));
}

/** Resets the connection and wakes all threads that are blocked on it. */
export function resetConnection(connection: Connection): void {
  if (connection.kind === 'socket') reset(connection.descriptor);
  else for (const memory of [connection.incoming, connection.outgoing]) new Ring(memory).close();
}

/**
 * Whether the connection can buffer three unread chunks, the most that an all-reduce has in flight. Sockets within a
 * host buffer megabytes, but sockets between hosts may buffer only 100 KiB.
 */
export function hasLargeBuffer(connection: Connection): boolean {
  return connection.kind === 'rings' || connection.isWithinHost;
}
