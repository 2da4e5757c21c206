import type { IncomingMessage, Server, ServerResponse } from 'node:http';
import type { Socket } from 'node:net';

export interface ConnectionLimits {
  /** Maximum number of unauthenticated connections. */
  unauthenticated: number;
  /** Maximum number of authenticated connections, including watches. */
  clients: number;
  /** Maximum total bytes buffered for slow clients. */
  unreadBytes: number;
}

/**
 * Enforces connection limits by evicting the connection that is least recently used or has the most buffered bytes. New
 * connections are always accepted.
 * @returns a callback for each authenticated request, which returns false if it closed the connection
 */
export function boundConnections(
  server: Server,
  limits: ConnectionLimits,
): (request: IncomingMessage, response: ServerResponse) => boolean {
  const unauthenticated = new Set<Socket>();
  /** Ordered by their last request, oldest first. */
  const clients = new Set<Socket>();
  const answers = new WeakMap<Socket, ServerResponse>();
  server.on('connection', (socket: Socket) => {
    unauthenticated.add(socket);
    socket.once('close', () => {
      unauthenticated.delete(socket);
      clients.delete(socket);
    });
    closeFirst(unauthenticated, limits.unauthenticated);
  });
  return ({ socket }, response) => {
    unauthenticated.delete(socket);
    clients.delete(socket);
    clients.add(socket);
    closeFirst(clients, limits.clients);
    closeUnread(clients, limits.unreadBytes);
    // Kubernetes clients never pipeline requests. Disconnect one that does: it could queue thousands of lists.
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
