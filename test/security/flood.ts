import { randomBytes } from 'node:crypto';
import { connect, type Socket } from 'node:net';

const payloads = [
  '',
  '',
  'GET /healthz HT',
  // The start of a TLS record.
  Buffer.from([0x16, 3, 1, 2, 0, 1]),
  randomBytes(4096),
  'GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n'.repeat(1500),
];

/** Opens idle, incomplete, malformed and pipelining connections to a loopback port, more than a server keeps. */
export async function flood(port: number): Promise<Disposable> {
  const sockets: Socket[] = [];
  for (let round = 0; round < 200; round++) {
    const opened = payloads.map((payload) => {
      const socket = connect(port, '127.0.0.1')
        .on('error', () => {})
        .resume();
      sockets.push(socket);
      socket.write(payload);
      return new Promise((resolve) => socket.once('connect', resolve).once('close', resolve));
    });
    await Promise.all(opened);
  }
  return { [Symbol.dispose]: () => sockets.forEach((socket) => socket.destroy()) };
}
