import type { Duplex } from 'node:stream';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Credentials } from '@hayate/crds/credentials.ts';
import { AllReduceError, unreachableError } from '../../errors/all-reduce-error.ts';
import { handshakeTimeoutMs } from '../auth/unauthenticated.ts';
import { type Connection, resetConnection } from './connection.ts';
import type { Address, Connector } from './connector.ts';
import { acceptHandshake, dialHandshake, handshakeKey } from './handshake.ts';
import type { Hello } from './hello.ts';
import { Link } from './link.ts';

export interface MeshOptions {
  host: string;
  /** 0 selects a free port. */
  port: number;
  rank: number;
  worldSize: number;
  fence: bigint;
  credentials: Credentials;
}

const advice = 'network policies must let workers connect at communication.port and the ports after it';

class Peer {
  link: Link | undefined;
  /** The data connections, indexed by channel number. Index 0 is unused, because channel 0 is the control link. */
  readonly connections: (Connection | undefined)[] = [];
  why = `it did not dial this rank; ${advice}`;
  readonly connected = Promise.withResolvers<void>();
  /** Set once this rank has confirmed all connections that the peer opened. The peer then cannot replace them. */
  isConfirmed = false;

  discardConnections(): void {
    for (const connection of this.connections.splice(0)) if (connection !== undefined) resetConnection(connection);
  }

  has(channels: number): boolean {
    return Array.from({ length: channels }, (_, i) => this.connections[i + 1]).every((one) => one !== undefined);
  }
}

/**
 * Connects one rank to all other ranks. Each pair of ranks has a control {@link Link} and several data connections. The
 * lower rank opens the control link first, and then the data connections. The higher rank confirms the connections on
 * the control link. No data may be sent before this confirmation. Until then, the event loop may still be reading a
 * data connection, and would consume bytes meant for a communication thread.
 */
export class Mesh {
  readonly #options: MeshOptions;
  readonly #connector: Connector;
  readonly #peers: Peer[];
  readonly #key: Buffer;
  #channels: number | undefined;
  #isClosed = false;

  /** Starts listening, so that peers can connect before {@link connect} runs. Throws AllReduceError `portInUse`. */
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
    this.#key = handshakeKey(options.credentials);
    this.#peers = Array.from({ length: options.worldSize }, () => new Peer());
  }

  get port(): number {
    return this.#connector.port;
  }

  /**
   * Opens a control link and `channels` data connections to every peer. After `timeoutMs`, rejects with an
   * AllReduceError that names the missing ranks.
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

  /** The control link to each rank, indexed by rank. This rank's own entry is undefined. */
  links(): (Link | undefined)[] {
    return this.#peers.map(({ link }) => link);
  }

  /** The data connection of `channel` to each rank, indexed by rank. This rank's own entry is undefined. */
  connections(channel: number): (Connection | undefined)[] {
    return this.#peers.map(({ connections }) => connections[channel]);
  }

  /** Resets all data connections and wakes the threads that are blocked on them. The control links stay open. */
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

  async #accept(stream: Duplex): Promise<boolean> {
    stream.on('error', () => {});
    const hello = await acceptHandshake(stream, this.#key, this.#options.rank).catch(() => undefined);
    if (hello === undefined || stream.destroyed) {
      stream.destroy();
      return false;
    }
    const reason = this.#rejection(hello);
    if (reason !== undefined) {
      const link = new Link(stream);
      link.send({ kind: 'rejected', reason });
      link.close();
      return false;
    }
    const peer = this.#peers[hello.rank]!;
    if (hello.channel === 0) {
      peer.discardConnections();
      peer.link = new Link(stream);
    } else {
      peer.connections[hello.channel] = this.#connector.detach(stream);
    }
    peer.link?.send({ kind: 'accepted' });
    this.#welcome(hello.rank);
    return true;
  }

  #rejection({ fence, rank, worldSize, channel }: Hello): string | undefined {
    if (fence !== this.#options.fence) return 'it belongs to another attempt';
    const isPeer = worldSize === this.#options.worldSize && rank < this.#options.rank;
    if (!isPeer) return `it does not expect rank ${rank} of ${worldSize}`;
    const { isConfirmed, link, connections } = this.#peers[rank]!;
    const isLive = channel === 0 ? link?.isOpen === true : connections[channel] !== undefined;
    return isConfirmed || isLive ? `rank ${rank} is already connected` : undefined;
  }

  /** Sends a `connected` message to the peer `rank` once all connections that this peer must open have arrived. */
  #welcome(rank: number): void {
    const peer = this.#peers[rank]!;
    if (this.#channels === undefined || peer.link?.isOpen !== true || !peer.has(this.#channels)) return;
    peer.link.send({ kind: 'connected' });
    peer.isConfirmed = true;
    peer.connected.resolve();
  }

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

  /** Opens the control link and the data connections. On failure, closes them so that the peer accepts a retry. */
  async #open(rank: number, address: Address): Promise<undefined> {
    const peer = this.#peers[rank]!;
    const link = new Link(await this.#reach(rank, address, 0));
    try {
      await accepted(link);
      for (let channel = 1; channel <= this.#channels!; channel++) {
        peer.connections[channel] = this.#connector.detach(await this.#reach(rank, address, channel));
        await accepted(link);
      }
      await link.next();
      peer.link = link;
    } catch (error) {
      link.close();
      if (!this.#isClosed) peer.discardConnections();
      throw error;
    }
  }

  async #reach(peerRank: number, address: Address, channel: number): Promise<Duplex> {
    const { fence, rank, worldSize } = this.#options;
    const stream = await this.#connector.dial(address);
    stream.on('error', () => {});
    try {
      await dialHandshake(stream, this.#key, { fence, rank, worldSize, channel }, peerRank);
      return stream;
    } catch (error) {
      stream.destroy();
      throw error;
    }
  }
}

/** Waits until the peer acknowledges a connection. The wait has a timeout, since an overloaded peer may not reply. */
async function accepted(link: Link): Promise<void> {
  const response = await Promise.race([link.next(), sleep(handshakeTimeoutMs, undefined, { ref: false })]);
  if (response?.kind === 'accepted') return;
  throw new Error(response?.kind === 'rejected' ? response.reason : 'it did not acknowledge the handshake');
}
