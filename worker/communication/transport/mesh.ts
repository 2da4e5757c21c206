import { lookup } from 'node:dns/promises';
import type { Duplex } from 'node:stream';
import { setTimeout as sleep } from 'node:timers/promises';
import { AllReduceError, unreachableError } from '../all-reduce-error.ts';
import { type Connection, resetConnection } from './connection.ts';
import type { Address, Connector } from './connector.ts';
import { decodeHello, encodeHello, type Hello } from './hello.ts';
import { Link } from './link.ts';

export interface MeshOptions {
  host: string;
  /** 0 selects a free port. */
  port: number;
  rank: number;
  worldSize: number;
  fence: bigint;
}

const helloMs = 2000;

const advice = 'network policies must let workers connect at communication.port and the ports after it';

/** This rank's connections to one other rank. */
class Peer {
  link: Link | undefined;
  /** Indexed by channel, starting at 1. */
  readonly connections: (Connection | undefined)[] = [];
  /** The most recent connection error. */
  why = `it did not dial this rank; ${advice}`;
  readonly connected = Promise.withResolvers<void>();

  has(channels: number): boolean {
    return Array.from({ length: channels }, (_, i) => this.connections[i + 1]).every((one) => one !== undefined);
  }
}

/**
 * Connects one rank to all others. Each pair has a control {@link Link} and several data connections. The lower rank
 * dials the link first and, once accepted, the data connections. The higher rank then confirms on the link. No data may
 * be sent before that, because the event loop would consume bytes meant for a thread.
 */
export class Mesh {
  readonly #options: MeshOptions;
  readonly #connector: Connector;
  readonly #peers: Peer[];
  #channels: number | undefined;
  #isClosed = false;

  /**
   * Starts to listen, so that others can dial before {@link connect} is called. Rejects with AllReduceError
   * `portInUse`.
   */
  static async listen(connector: Connector, options: MeshOptions): Promise<Mesh> {
    const mesh = new Mesh(connector, options);
    const { host, port } = options;
    try {
      await connector.listen({ host, port }, (stream) => mesh.#accept(stream));
      return mesh;
    } catch (cause) {
      const { message } = cause as Error;
      const why = message.includes('EADDRINUSE') ? 'another program uses it' : message;
      const text = `cannot listen on ${host}:${port} for the all-reduce: ${why}; stop that program or choose another communication.port`;
      throw new AllReduceError('portInUse', text, { cause });
    }
  }

  private constructor(connector: Connector, options: MeshOptions) {
    this.#connector = connector;
    this.#options = options;
    this.#peers = Array.from({ length: options.worldSize }, () => new Peer());
  }

  get port(): number {
    return this.#connector.port;
  }

  /**
   * Opens a link and `channels` data connections to every peer. After `timeoutMs`, rejects with an AllReduceError that
   * names the missing ranks.
   */
  async connect(addresses: readonly Address[], channels: number, timeoutMs: number): Promise<void> {
    const { rank } = this.#options;
    const deadline = performance.now() + timeoutMs;
    this.#channels = channels;
    for (const peer of this.#others()) {
      if (peer > rank) void this.#dial(peer, addresses[peer]!, deadline);
      else this.#welcome(peer);
    }
    const missing = new Set(this.#others());
    const all = Promise.all(
      this.#others().map(async (peer) => {
        await this.#peers[peer]!.connected.promise;
        missing.delete(peer);
      }),
    );
    const timer = new AbortController();
    await Promise.race([all, sleep(timeoutMs, undefined, { signal: timer.signal }).catch(() => {})]);
    timer.abort();
    if (missing.size > 0) throw unreachableError([...missing], timeoutMs, this.#peers[[...missing][0]!]!.why);
  }

  /** The link to each rank; undefined for this rank. */
  links(): (Link | undefined)[] {
    return this.#peers.map(({ link }) => link);
  }

  /** The connection of a channel to each rank; undefined for this rank. */
  connections(channel: number): (Connection | undefined)[] {
    return this.#peers.map(({ connections }) => connections[channel]);
  }

  /** Resets all data connections and wakes the threads blocked on them. Links stay open. */
  reset(): void {
    for (const { connections } of this.#peers)
      for (const connection of connections) if (connection !== undefined) resetConnection(connection);
  }

  /** Closes everything. No thread may use the connections any more. */
  close(): void {
    this.#isClosed = true;
    for (const { link } of this.#peers) link?.close();
    this.#connector.close();
  }

  #others(): number[] {
    return this.#peers.flatMap((_, rank) => (rank === this.#options.rank ? [] : [rank]));
  }

  #accept(stream: Duplex): void {
    const timer = setTimeout(() => stream.destroy(), helloMs);
    stream.on('error', () => {});
    stream.once('close', () => clearTimeout(timer));
    stream.once('data', (bytes) => {
      clearTimeout(timer);
      const hello = decodeHello(bytes as Buffer);
      const peer = hello === undefined ? undefined : this.#peers[hello.rank];
      if (hello === undefined || peer === undefined) return void stream.destroy();
      const reason = this.#rejection(hello);
      if (hello.channel > 0) {
        if (reason !== undefined) return void stream.destroy();
        peer.connections[hello.channel] = this.#connector.detach(stream);
        return this.#welcome(hello.rank);
      }
      const link = new Link(stream);
      link.send(reason === undefined ? { kind: 'accepted' } : { kind: 'rejected', reason });
      if (reason !== undefined) return link.close();
      peer.link?.close();
      peer.link = link;
      return undefined;
    });
  }

  #rejection({ fence, rank, worldSize }: Hello): string | undefined {
    if (fence !== this.#options.fence) return 'it belongs to another attempt';
    const isPeer = worldSize === this.#options.worldSize && rank < this.#options.rank;
    return isPeer ? undefined : `it does not expect rank ${rank} of ${worldSize}`;
  }

  /** Sends `connected` to a dialing rank once all its connections have arrived. */
  #welcome(rank: number): void {
    const peer = this.#peers[rank]!;
    if (this.#channels === undefined || peer.link === undefined || !peer.has(this.#channels)) return;
    peer.link.send({ kind: 'connected' });
    peer.connected.resolve();
  }

  /** Tries to connect until `deadline`. */
  async #dial(rank: number, address: Address, deadline: number): Promise<void> {
    const peer = this.#peers[rank]!;
    peer.why = `no response from ${address.host}:${address.port}; ${advice}`;
    for (let waitMs = 50; !this.#isClosed && performance.now() < deadline; waitMs = Math.min(1.5 * waitMs, 1000)) {
      const problem = await this.#open(rank, address).catch((error: Error) => error.message);
      if (problem === undefined) return peer.connected.resolve();
      if (!/ECONNREFUSED|ETIMEDOUT/.test(problem)) peer.why = problem;
      await sleep(waitMs, undefined, { ref: false });
    }
  }

  /** Opens the link and the data connections. Returns an error message, or undefined on success. */
  async #open(rank: number, { host, port }: Address): Promise<string | undefined> {
    const peer = this.#peers[rank]!;
    // Resolve on every retry: DNS may return the address of a previous pod for 30 s.
    const address = { host: (await lookup(host)).address, port };
    const link = new Link(await this.#reach(address, 0));
    const response = await link.next();
    if (response.kind !== 'accepted')
      return response.kind === 'rejected' ? response.reason : 'it sent an unexpected handshake response';
    for (let channel = 1; channel <= this.#channels!; channel++) {
      peer.connections[channel] = this.#connector.detach(await this.#reach(address, channel));
    }
    await link.next();
    peer.link = link;
    return undefined;
  }

  async #reach(address: Address, channel: number): Promise<Duplex> {
    const { fence, rank, worldSize } = this.#options;
    const stream = await this.#connector.dial(address);
    stream.on('error', () => {});
    await new Promise((sent) => stream.write(encodeHello({ fence, rank, worldSize, channel }), sent));
    return stream;
  }
}
