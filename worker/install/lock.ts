import { createServer, type Server } from 'node:net';
import { setTimeout as delay } from 'node:timers/promises';

/**
 * Runs `body` under the machine-wide lock `name`, and calls `waiting` if the lock is contended. The lock is an abstract
 * Unix socket, so the kernel releases it even if the process crashes.
 */
export async function withLock<T>(name: string, body: () => Promise<T>, waiting: () => void): Promise<T> {
  let server = await listen(name);
  if (server === undefined) waiting();
  while (server === undefined) {
    await delay(300);
    server = await listen(name);
  }
  try {
    return await body();
  } finally {
    server.close();
  }
}

function listen(name: string): Promise<Server | undefined> {
  return new Promise((resolve, reject) => {
    const server = createServer((socket) => socket.destroy());
    server.once('error', (error: NodeJS.ErrnoException) => {
      if (error.code === 'EADDRINUSE') resolve(undefined);
      else reject(error);
    });
    server.listen({ path: `\0hayate-${name}` }, () => resolve(server));
  });
}
