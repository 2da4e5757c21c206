import type { IncomingMessage, Server, ServerResponse } from 'node:http';
import type { Socket } from 'node:net';

/** Limits for all connections of a server together. */
export interface ConnectionLimits {
  /** Connections that have sent no request with the right secret yet. */
  strangers: number;
  /** Connections that have, including those of watches. */
  clients: number;
  /** Bytes written to all connections that the clients have not read yet. */
  unreadBytes: number;
}

/**
 * Limits the connections of a server. New connections and requests are always accepted; at a limit the connection that
 * was idle longest, or has the most unread bytes, is closed instead.
 * @returns a function to call for each request with the right secret; it returns false if that connection was closed
 */
export function boundConnections(
  server: Server,
  limits: ConnectionLimits,
): (request: IncomingMessage, response: ServerResponse) => boolean {
  const strangers = new Set<Socket>();
  /** Ordered by their last request, oldest first. */
  const clients = new Set<Socket>();
  const answers = new WeakMap<Socket, ServerResponse>();
  server.on('connection', (socket: Socket) => {
    strangers.add(socket);
    socket.once('close', () => {
      strangers.delete(socket);
      clients.delete(socket);
    });
    closeFirst(strangers, limits.strangers);
  });
  return ({ socket }, response) => {
    strangers.delete(socket);
    clients.delete(socket);
    clients.add(socket);
    closeFirst(clients, limits.clients);
    closeUnread(clients, limits.unreadBytes);
    // Kubernetes clients never pipeline requests. A client that does could request a thousand lists at once: disconnect it.
    const before = answers.get(socket);
    if (before !== undefined && !before.writableFinished) socket.destroy();
    answers.set(socket, response);
    return !socket.destroyed;
  };
}

function closeFirst(sockets: Set<Socket>, most: number): void {
  if (sockets.size <= most) return;
  const [first] = sockets;
  if (first === undefined) return;
  sockets.delete(first);
  first.destroy();
}

function closeUnread(sockets: Set<Socket>, maxBytes: number): void {
  let unread = 0;
  for (const socket of sockets) unread += socket.writableLength;
  if (unread <= maxBytes) return;
  for (const socket of [...sockets].sort((a, b) => b.writableLength - a.writableLength)) {
    if (unread <= maxBytes) return;
    unread -= socket.writableLength;
    sockets.delete(socket);
    socket.destroy();
  }
}
