import { cut } from './blocking-socket.ts';
import { Ring } from './ring.ts';
import { RingStream } from './ring-stream.ts';
import { SocketStream } from './socket-stream.ts';
import type { Stream } from './stream.ts';

/** A connection for threads: a socket that blocks, or two ring buffers that an event loop fills and empties. */
export type Connection =
  | { kind: 'socket'; descriptor: number; isWithinHost: boolean }
  | { kind: 'rings'; incoming: SharedArrayBuffer; outgoing: SharedArrayBuffer };

export function openStream(connection: Connection | undefined): Stream | undefined {
  if (connection?.kind === 'socket') return new SocketStream(connection.descriptor);
  return connection && new RingStream(new Ring(connection.incoming), new Ring(connection.outgoing));
}

/** Ends the connection, and wakes all threads that are blocked on it. */
export function cutConnection(connection: Connection): void {
  if (connection.kind === 'socket') cut(connection.descriptor);
  else for (const memory of [connection.incoming, connection.outgoing]) new Ring(memory).close();
}

/**
 * Whether the connection buffers three messages of a channel before the other end reads. A socket within a machine buffers
 * megabytes, one between two machines perhaps only 100 KiB.
 */
export function isLarge(connection: Connection): boolean {
  return connection.kind === 'rings' || connection.isWithinHost;
}
