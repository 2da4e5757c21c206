import type { Server } from 'node:http';
import type { Socket } from 'node:net';
import { duplexPair } from 'node:stream';
import { setTimeout as sleep } from 'node:timers/promises';

export const maxHeaderBytes = 8192;
const headerEnd = '\r\n\r\n';
const coalesceMs = 10;

/**
 * Forwards only the headers of a connection's first request to `server`. Otherwise a client could pipeline thousands of
 * requests. Node would parse them all at once, which would delay health probes and heartbeats.
 */
export function serveFirstRequest(server: Server, socket: Socket): void {
  let received = '';
  const onEnd = () => socket.destroy();
  const onData = (chunk: Buffer) => {
    received += chunk.toString('latin1');
    const end = received.indexOf(headerEnd);
    if (end < 0 && received.length <= maxHeaderBytes) return;
    socket.pause().off('data', onData).off('end', onEnd);
    const [clientSide, serverSide] = duplexPair();
    serverSide.on('close', () => socket.destroySoon());
    socket.on('finish', onEnd).on('close', () => serverSide.destroy());
    server.emit('connection', serverSide);
    clientSide.on('error', () => {}).pipe(socket);
    clientSide.write(end < 0 ? received : received.slice(0, end + headerEnd.length), 'latin1');
  };
  socket.on('data', onData).on('end', onEnd);
}

/** Lets concurrent requests share one call of `compute`, so that its cost does not grow with the request rate. */
export function coalesce<T>(compute: () => T | Promise<T>): () => Promise<T> {
  let pending: Promise<T> | undefined;
  return () => {
    pending ??= sleep(coalesceMs)
      .then(compute)
      .finally(() => {
        pending = undefined;
      });
    return pending;
  };
}
