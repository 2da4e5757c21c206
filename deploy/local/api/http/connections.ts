import type { IncomingMessage, Server, ServerResponse } from 'node:http';
import type { Socket } from 'node:net';

export interface ConnectionLimits {
  unauthenticated: number;
  /** Maximum number of authenticated connections, including watches. */
  clients: number;
  /** Maximum total bytes buffered for slow clients. */
  unreadBytes: number;
}

/**
 * Enforces `limits` by closing existing connections, so that new connections are always accepted. If there are too many
 * connections, closes the least recently used connection. If too many bytes are buffered, closes the connections with
 * the most unread bytes.
 * @returns a function to call for each authenticated request. It returns false if the request's connection was closed.
 */
export function boundConnections(
  server: Server,
  limits: ConnectionLimits,
): (request: IncomingMessage, response: ServerResponse) => boolean {
  const unauthenticated = new Set<Socket>();
  /** The authenticated connections, least recently used first. */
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
    // If a client sends a request before its previous response has finished (HTTP pipelining), disconnect the client.
    // It could otherwise queue thousands of requests. Kubernetes clients never use pipelining.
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
