import { once } from 'node:events';
import { setImmediate, setTimeout as sleep } from 'node:timers/promises';
import { Worker } from 'node:worker_threads';
import type { SharedAllReduce } from './all-reduce.ts';
import { AllReduceError } from './all-reduce-error.ts';
import { layArena } from './arena.ts';
import type { CalibrateData } from './calibrate-thread.ts';
import type { CommThreadData } from './comm-thread.ts';
import { lost, timedOut } from './failures.ts';
import { type Fence, fenceHash } from './fence.ts';
import { sharedMemory } from './reduce/kernel.ts';
import { planRoutes } from './schedule/routes.ts';
import type { SenderThreadData } from './sender-thread.ts';
import { fromRecord, maxThreads, SharedState, toRecord } from './shared-state.ts';
import { Stalls } from './stalls.ts';
import { timesMemory } from './transfer-times.ts';
import { chooseTransport, type Transport, type TransportSetting } from './transport/choose.ts';
import { isLarge } from './transport/connection.ts';
import type { Link, LinkMessage } from './transport/link.ts';
import { Mesh } from './transport/mesh.ts';
import { Ring } from './transport/ring.ts';
import type { AllReducePlan, LinkConstants } from './types.ts';

export interface ChannelsOptions {
  /** Address to listen on. */
  host: string;
  /** 0 stands for any free port. */
  port: number;
  channels: number;
  rank: number;
  worldSize: number;
  /** 1 by default. Ranks are numbered host by host. */
  ranksPerHost?: number;
  fence: Fence;
  /** If a thread waits for a message of another rank for so long, the exchange fails. */
  timeoutMs: number;
  connectTimeoutMs: number;
  transport?: TransportSetting;
  /**
   * Whether sockets buffer megabytes before the other end reads. By default those within a machine do, and others do
   * not.
   */
  hasLargeSockets?: boolean;
}

/** What peers need to connect to a rank, besides its host. */
export interface Endpoint {
  port: number;
  channels: number;
}

/** With more channels an exchange is no faster. */
const maxChannels = 4;

/** Number of channels for a rank with `cores` cores. It is one for every four, which leaves enough for the engine. */
export function defaultChannels(cores: number): number {
  return Math.max(1, Math.min(maxChannels, Math.floor(cores / 4)));
}

/** Starts to listen for other ranks. Rejects with AllReduceError `portInUse`. */
export async function startChannels(options: ChannelsOptions): Promise<Channels> {
  const { host, port, rank, worldSize } = options;
  const transport = await chooseTransport(options.transport ?? 'Auto');
  const mesh = await Mesh.listen(transport.connector, {
    host,
    port,
    rank,
    worldSize,
    fence: fenceHash(options.fence),
  });
  return new Channels(options, transport, mesh);
}

/** Channels of a {@link Mesh}: one for the compute thread, then one for each channel. */
const computeChannel = 1;
const firstThreadChannel = 2;

/**
 * A rank that fails tells the others which rank is to blame. If a connection breaks, this rank waits so long for such a
 * message before it blames the other end.
 */
const verdictMs = 200;

/** Room for some hundred messages that wait to be written. */
const queueBytes = 16 << 10;

/** The current plan, and the threads that follow it. */
interface Opened {
  state: SharedState;
  plan: AllReducePlan;
  threads: readonly Worker[];
}

/**
 * A rank's exchange, as its main thread uses it: connects to the other ranks, starts the threads and watches them.
 * Nothing may block the event loop for long.
 */
export class Channels {
  readonly transport: Transport;
  readonly endpoint: Endpoint;
  readonly #options: ChannelsOptions;
  readonly #mesh: Mesh;
  readonly #stalls: Stalls;
  readonly #listeners: ((error: AllReduceError) => void)[] = [];
  /** Number of channels in use: as many as the rank with the fewest has. */
  #channels: number;
  /** The thread that measures this rank's links. */
  #measuring: Worker | undefined;
  #plans = 0;
  #opened: Opened | undefined;
  #watch: NodeJS.Timeout | undefined;
  /** Ranks that have left after they had all their sums. */
  readonly #left = new Set<number>();
  #failure: AllReduceError | undefined;
  #isClosing = false;

  constructor(options: ChannelsOptions, transport: Transport, mesh: Mesh) {
    this.transport = transport;
    this.#options = options;
    this.#mesh = mesh;
    this.#stalls = new Stalls(options.timeoutMs);
    this.#channels = options.channels;
    this.endpoint = { port: mesh.port, channels: options.channels };
    process.on('exit', this.#cut);
  }

  /**
   * Connects to all ranks, by as many channels as the rank with the fewest has. After connectTimeoutMs it rejects with
   * `peerLost`, which names the missing ranks.
   */
  async connect(peers: readonly ({ host: string } & Endpoint)[]): Promise<void> {
    this.#channels = Math.min(...peers.map((peer) => peer.channels));
    const addresses = peers.map(({ host, port }) => ({ host, port }));
    await this.#mesh.connect(addresses, firstThreadChannel + this.#channels - 1, this.#options.connectTimeoutMs);
    for (const [rank, link] of this.#mesh.links().entries()) if (link !== undefined) void this.#listen(rank, link);
  }

  /** Measures this rank's link. All ranks call it at the same time, after `connect` and before `open`. */
  async calibrate(): Promise<LinkConstants> {
    const workerData: CalibrateData = {
      rank: this.#options.rank,
      ranksPerHost: this.#options.ranksPerHost ?? 1,
      connections: this.#mesh.connections(firstThreadChannel),
    };
    try {
      this.#measuring = new Worker(new URL('./calibrate-thread.ts', import.meta.url), { workerData });
      const [constants] = (await once(this.#measuring, 'message')) as [LinkConstants];
      this.#measuring = undefined;
      return constants;
    } catch (cause) {
      await sleep(verdictMs);
      throw this.#failure ?? this.#broken(cause);
    }
  }

  /**
   * Begins to exchange by a plan. All ranks open the same plans in the same order. A rank may open the next plan when
   * it has all sums of the last one.
   */
  async open(plan: AllReducePlan): Promise<SharedAllReduce> {
    if (this.#failure !== undefined) throw this.#failure;
    await this.#endThreads();
    const { rank, timeoutMs } = this.#options;
    const routes = planRoutes(plan, this.#channels);
    const isShared = routes.some((route) => route.by === 'channels');
    const arena = layArena(plan, routes, isShared ? this.#channels : 0);
    const memory = sharedMemory(arena.bytes);
    const times = timesMemory(plan.buckets.length, arena.channels.length + 1);
    const common = { plan, number: this.#plans++, rank, memory, arena, routes, timeoutMs, times };
    const threads = arena.channels.flatMap((_, channel) =>
      this.#startCommThread(channel, { ...common, connections: this.#mesh.connections(firstThreadChannel + channel) }),
    );
    const opened = { plan, threads, state: new SharedState(memory.buffer, plan.buckets.length) };
    for (const thread of threads) thread.on('error', (cause) => this.abort(this.#broken(cause)));
    this.#opened = opened;
    void this.#hear(opened);
    this.#watchOver(opened);
    return { ...common, connections: this.#mesh.connections(computeChannel) };
  }

  /**
   * Starts the thread of a channel. If sockets buffer little, all ranks could be blocked while they write, so a second
   * thread writes.
   */
  #startCommThread(channel: number, shared: SharedAllReduce): Worker[] {
    const areLarge = shared.connections.every((connection) => connection === undefined || isLarge(connection));
    const { hasLargeSockets = areLarge } = this.#options;
    const queue = hasLargeSockets ? undefined : Ring.ofCapacity(queueBytes).memory;
    const data: CommThreadData = { channel, shared, queue };
    const reader = new Worker(new URL('./comm-thread.ts', import.meta.url), {
      workerData: data,
      name: `channel ${channel}`,
    });
    if (queue === undefined) return [reader];
    const workerData: SenderThreadData = { shared, queue, thread: shared.arena.channels.length + 1 + channel };
    const writer = new Worker(new URL('./sender-thread.ts', import.meta.url), {
      workerData,
      name: `sender ${channel}`,
    });
    return [reader, writer];
  }

  /** Calls `listener` once, with the first failure of a thread or another rank, or that of {@link abort}. */
  onFailure(listener: (error: AllReduceError) => void): void {
    this.#listeners.push(listener);
    if (this.#failure !== undefined) listener(this.#failure);
  }

  /** Ends the exchange. A compute thread that waits for it throws `error`. The other ranks are told `told`. */
  abort(error: AllReduceError, told = toRecord(error)): void {
    if (this.#failure !== undefined || this.#isClosing) return;
    this.#failure = error;
    this.#opened?.state.fail(toRecord(error));
    this.#tell({ kind: 'failed', ...told });
    this.#mesh.cut();
    for (const listener of this.#listeners) listener(error);
  }

  /** Tells the other ranks that this one leaves, and ends the threads. */
  async close(): Promise<void> {
    this.#isClosing = true;
    this.#tell({ kind: 'leaving' });
    if (this.#measuring !== undefined) await this.#end([this.#measuring], () => true);
    await this.#endThreads();
    process.off('exit', this.#cut);
    this.#mesh.close();
  }

  /** A process cannot exit while one of its threads is blocked in a socket. */
  readonly #cut = () => {
    this.#mesh.cut();
  };

  async #endThreads(): Promise<void> {
    const opened = this.#opened;
    if (opened === undefined) return;
    this.#opened = undefined;
    clearInterval(this.#watch);
    opened.state.close(); // wakes threads that wait for buckets
    await this.#end(opened.threads, () => opened.state.isBlocked);
  }

  /** Ends threads. One that is blocked in a socket wakes only when its connection is cut. */
  async #end(threads: readonly Worker[], areBlocked: () => boolean): Promise<void> {
    const wake = () => areBlocked() && this.#mesh.cut();
    wake();
    const again = setInterval(wake, 20);
    await Promise.all(threads.map((thread) => thread.terminate()));
    clearInterval(again);
  }

  /** Waits for failures and broken connections that this rank's threads report. */
  async #hear(opened: Opened): Promise<void> {
    while (this.#opened === opened && this.#failure === undefined) {
      await opened.state.alarmed();
      const record = opened.state.failure();
      const suspect = opened.state.suspected;
      if (record !== undefined) this.abort(fromRecord(record));
      else if (suspect !== undefined) void this.#judge(suspect);
    }
  }

  /** A connection has broken. Blames `suspect`, unless a message that blames another rank comes first. */
  async #judge(suspect: number): Promise<void> {
    await sleep(verdictMs);
    // The event loop may have been busy. This lets it read what has arrived.
    await setImmediate();
    this.abort(lost(suspect, 'it closed the connection'));
  }

  /** Handles the messages of another rank until its link ends. */
  async #listen(rank: number, link: Link): Promise<void> {
    try {
      for (;;) this.#heed(rank, await link.next());
    } catch (error) {
      if (!this.#left.has(rank)) this.abort(lost(rank, (error as Error).message));
    }
  }

  #heed(rank: number, message: LinkMessage): void {
    if (message.kind === 'leaving') this.#left.add(rank);
    if (message.kind === 'waiting') this.#stalls.hear(rank, message.for, performance.now());
    if (message.kind !== 'failed') return;
    const { code, message: sentence, blamedRank = rank } = message;
    // A rank may report that another one is lost, is late or has sent damaged messages. Such a report is passed on as
    // it is, also by the rank that it blames. Any other failure, such as a NaN, counts here as the loss of the rank
    // that reports it.
    const isOfAllReduce = code === 'peerLost' || code === 'allReduceTimeout' || code === 'corruptFrame';
    const heard = new AllReduceError(code, sentence, { blamedRank });
    const ended = new AllReduceError('peerLost', `rank ${rank} ended the exchange: ${sentence}`, { blamedRank });
    const isAccused = blamedRank === this.#options.rank;
    this.abort(isOfAllReduce && !isAccused ? heard : ended, toRecord(isOfAllReduce ? heard : ended));
  }

  /** Ends the exchange if a thread waits for the same message for too long, or for a rank that has left. */
  #watchOver({ plan, state }: Opened): void {
    const { timeoutMs } = this.#options;
    const look = () => {
      const threads = Array.from({ length: maxThreads }, (_, thread) => state.blocked(thread));
      const left = threads.find((blocked) => blocked !== undefined && this.#left.has(blocked.peer));
      if (left !== undefined) this.abort(lost(left.peer, 'it left while its part was due'));
      const stall = this.#stalls.look(threads, performance.now(), (peer) => this.#tell({ kind: 'waiting', for: peer }));
      if (stall === undefined) return;
      const { layer } = plan.buckets[stall.bucket]!;
      const step = state.firstStep + state.submitted(stall.bucket) - 1;
      this.abort(timedOut({ ...stall, layer, step }, timeoutMs));
    };
    this.#watch = setInterval(look, Math.min(1000, Math.max(20, timeoutMs / 8))).unref();
  }

  #tell(message: LinkMessage): void {
    for (const link of this.#mesh.links()) link?.send(message);
  }

  #broken(cause: unknown): AllReduceError {
    const { rank } = this.#options;
    return new AllReduceError('peerLost', `a channel of this rank broke: ${String(cause)}`, {
      blamedRank: rank,
      cause,
    });
  }
}
