import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net';
import type { Duplex } from 'node:stream';
import { ConnectionRateLimit, listenBacklog } from '../auth/rate-limit.ts';
import { UnauthenticatedSockets } from '../auth/unauthenticated.ts';
import { makeBlocking } from './blocking-socket.ts';
import type { Connection } from './connection.ts';
import type { Address, Connector } from './connector.ts';

const dialMs = 5000;

/** TCP with Nagle's algorithm disabled. Worker threads get blocking sockets. */
export class TcpConnector implements Connector {
  readonly #server: Server = createServer({ noDelay: true, blockList: new ConnectionRateLimit() });
  /** Holds references to the sockets, because Node closes a socket that is garbage-collected. */
  readonly #sockets: Socket[] = [];
  readonly #unauthenticated = new UnauthenticatedSockets();

  get port(): number {
    return (this.#server.address() as AddressInfo | null)?.port ?? 0;
  }

  async listen(address: Address, accept: (stream: Duplex) => Promise<boolean>): Promise<void> {
    this.#server.on('connection', (socket) => {
      this.#unauthenticated.add(socket);
      void accept(socket).then((isAdmitted) => isAdmitted && this.#unauthenticated.release(socket));
    });
    this.#server.listen({ ...address, backlog: listenBacklog });
    await once(this.#server, 'listening');
  }

  async dial(address: Address): Promise<Duplex> {
    const socket = connect({ ...address, noDelay: true });
    // Pause now, or the event loop would begin to read as soon as the socket is connected.
    socket.pause();
    // Use a short timeout. The address of a deleted pod may drop packets, and TCP would then wait for two minutes.
    const timer = setTimeout(() => socket.destroy(new Error('connect ETIMEDOUT')), dialMs);
    await once(socket, 'connect').finally(() => clearTimeout(timer));
    return socket;
  }

  detach(stream: Duplex): Connection {
    const socket = stream as Socket;
    this.#sockets.push(socket);
    const { remoteAddress = '', localAddress } = socket;
    const isLoopback = /^(::ffff:)?127\./.test(remoteAddress) || remoteAddress === '::1';
    const isWithinHost = isLoopback || remoteAddress === localAddress;
    return { kind: 'socket', descriptor: makeBlocking(socket), isWithinHost };
  }

  close(): void {
    this.#server.close();
    this.#unauthenticated.close();
    for (const socket of this.#sockets) socket.destroy();
  }
}
