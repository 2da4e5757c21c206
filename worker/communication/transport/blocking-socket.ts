/**
 * Sockets of node:net that threads read and write with blocking calls.
 *
 * An event loop costs 20 to 60 µs a message, a blocking call less than one. Node documents neither how to make a socket block nor how to get at its
 * descriptor, but both have worked in every version since 2011; {@link canBlock} says whether they do here.
 *
 * Node cannot wake a thread that is blocked in a read: `terminate` and closing the socket do nothing, and `process.exit` waits for the thread for
 * ever. The kernel can, in two ways. Node does not offer the first, `shutdown(2)`. The second is connect(2) with the address family `AF_UNSPEC`,
 * which resets the connection and wakes all threads that wait on it. Node makes this call when a UDP socket disconnects. So a UDP socket is
 * given the descriptor for a moment, and disconnected.
 */
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { createServer, type Server, type Socket } from 'node:net';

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

/** Whether threads of this runtime can block on a socket, and be woken. */
export async function canBlock(platform = process.platform): Promise<boolean> {
  // Only Linux resets a TCP connection on connect(AF_UNSPEC). Elsewhere a blocked thread could never be woken.
  if (platform !== 'linux') return false;
  const server = createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  const handle = handleOf(server);
  const has = typeof handle?.setBlocking === 'function' && typeof handle.readStop === 'function';
  const isUsable = has && typeof handle.fd === 'number' && datagramHandle() !== undefined;
  server.close();
  return isUsable;
}

/**
 * Takes a connected socket away from the event loop, and returns its descriptor. Keep the socket: Node closes it when
 * it is garbage-collected.
 */
export function makeBlocking(socket: Socket): number {
  socket.pause();
  const handle = handleOf(socket) as StreamHandle;
  handle.readStop();
  // Otherwise the stream would notice that nobody reads, and begin to read again.
  handle.reading = true;
  const problem = handle.setBlocking(true);
  if (problem !== 0) throw new Error(`a socket cannot be made to block: error ${problem}`);
  return handle.fd;
}

/**
 * Resets the connection. All threads that are blocked on it, at both ends, go on with an error. Returns false if the
 * kernel refuses.
 */
export function cut(descriptor: number): boolean {
  const handle = datagramHandle();
  // The handle is not closed, since the descriptor belongs to the socket.
  return handle !== undefined && handle.open(descriptor) === 0 && handle.disconnect() === 0;
}

function datagramHandle(): DatagramHandle | undefined {
  const socket = createSocket('udp4');
  const state = Object.getOwnPropertySymbols(socket)
    .map((symbol) => (socket as unknown as Record<symbol, unknown>)[symbol])
    .find((value) => typeof (value as { handle?: DatagramHandle } | null)?.handle?.disconnect === 'function');
  return (state as { handle: DatagramHandle } | undefined)?.handle;
}
