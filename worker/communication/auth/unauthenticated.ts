import type { Socket } from 'node:net';

/** A connection is closed if it has not authenticated within this time. */
export const handshakeTimeoutMs = 10_000;

/**
 * Limits the number and lifetime of a server's unauthenticated connections. At the limit, it closes the oldest
 * connection of the address with the most connections. Refusing new connections instead would let idle clients lock out
 * peers and probes.
 */
export class UnauthenticatedSockets {
  /** Keyed by remote address and port, because TLS wraps the accepted socket in a different `Socket` object. */
  readonly #sockets = new Map<string, Map<number, { socket: Socket; untrack: () => void }>>();
  readonly #maxSockets: number;
  readonly #timeoutMs: number;
  #count = 0;

  constructor(maxSockets = 512, timeoutMs = handshakeTimeoutMs) {
    this.#maxSockets = maxSockets;
    this.#timeoutMs = timeoutMs;
  }

  add(socket: Socket): void {
    socket.on('error', () => {});
    const { remoteAddress: address, remotePort: port } = socket;
    if (address === undefined || port === undefined) return void socket.destroy();
    this.#evict(address, port);
    const timer = setTimeout(() => this.#evict(address, port), this.#timeoutMs).unref();
    const byPort = this.#sockets.get(address) ?? new Map<number, { socket: Socket; untrack: () => void }>();
    const untrack = () => {
      clearTimeout(timer);
      socket.off('close', untrack);
      byPort.delete(port);
      if (byPort.size === 0) this.#sockets.delete(address);
      this.#count -= 1;
    };
    socket.on('close', untrack);
    this.#sockets.set(address, byPort.set(port, { socket, untrack }));
    this.#count += 1;
    if (this.#count <= this.#maxSockets) return;
    const [busiest, ports] = [...this.#sockets].reduce((a, b) => (b[1].size > a[1].size ? b : a));
    this.#evict(busiest, ports.keys().next().value!);
  }

  /** Exempts an authenticated connection from eviction and from the timeout. */
  release({ remoteAddress = '', remotePort = 0 }: Socket): void {
    this.#sockets.get(remoteAddress)?.get(remotePort)?.untrack();
  }

  close(): void {
    for (const [address, byPort] of this.#sockets) for (const port of byPort.keys()) this.#evict(address, port);
  }

  #evict(address: string, port: number): void {
    const entry = this.#sockets.get(address)?.get(port);
    entry?.untrack();
    entry?.socket.destroy();
  }
}
