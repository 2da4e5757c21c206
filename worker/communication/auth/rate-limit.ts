import { BlockList } from 'node:net';

const maxConnectionsPerSecond = 128;

/** The length of the TCP accept queue. It is large, because a full queue delays health probes by a second or more. */
export const listenBacklog = 4096;

/**
 * Limits new connections per remote address. Pass it as a server's `blockList`: Node checks that list before it creates
 * a socket, so the accept queue drains quickly. Loopback addresses are exempt, because local workers, sidecar proxies
 * and probes may all connect from them.
 */
export class ConnectionRateLimit extends BlockList {
  readonly #counts = new Map<unknown, number>();
  readonly #clock: () => number;
  #second = 0;

  constructor(clock = () => performance.now()) {
    super();
    this.#clock = clock;
  }

  override check(address: unknown): boolean {
    if (/^(::ffff:)?127\.|^::1$/.test(String(address))) return false;
    const second = Math.floor(this.#clock() / 1000);
    if (second !== this.#second) this.#counts.clear();
    this.#second = second;
    const count = (this.#counts.get(address) ?? 0) + 1;
    this.#counts.set(address, count);
    return count > maxConnectionsPerSecond;
  }
}
