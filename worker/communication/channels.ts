import { once } from 'node:events';
import { setImmediate, setTimeout as sleep } from 'node:timers/promises';
import { Worker } from 'node:worker_threads';
import { AllReduceError, peerLostError, timeoutError } from '../errors/all-reduce-error.ts';
import type { SharedAllReduce } from './all-reduce.ts';
import { layOutArena } from './arena.ts';
import type { CalibrateData } from './calibrate-thread.ts';
import type { CommThreadData } from './comm-thread.ts';
import { sharedMemory } from './reduce/kernel.ts';
import { planRoutes } from './schedule/routes.ts';
import type { SenderThreadData } from './sender-thread.ts';
import { fromRecord, maxThreads, SharedState, toRecord } from './shared-state.ts';
import { StallDetector } from './stall-detector.ts';
import { currentTimeoutMs, type Timeout } from './timeout.ts';
import { timesMemory } from './transfer-times.ts';
import { chooseTransport, type Transport, type TransportSetting } from './transport/choose.ts';
import { hasLargeBuffer } from './transport/connection.ts';
import { type Fence, fenceHash } from './transport/hello.ts';
import type { Link, LinkMessage } from './transport/link.ts';
import { Mesh, type MeshOptions } from './transport/mesh.ts';
import { Ring } from './transport/ring.ts';
import type { AllReducePlan, LinkConstants } from './types.ts';

/** The timeout is the longest wait for a single message before the all-reduce fails. */
export interface ChannelsOptions extends Omit<MeshOptions, 'fence'>, Timeout {
  channels: number;
  /** Defaults to 1. Ranks on the same host are consecutive. */
  ranksPerHost?: number;
  fence: Fence;
  connectTimeoutMs: number;
  transport?: TransportSetting;
  /** Whether sockets can buffer megabytes of unread data. Defaults to true for intra-host sockets only. */
  hasLargeSockets?: boolean;
}

export interface Endpoint {
  port: number;
  channels: number;
}

/**
 * A channel is a communication (comm) thread that has its own connection to each peer. Using more than four channels
 * gives no further speedup.
 */
const maxChannels = 4;

/** Uses one channel per four cores, which leaves enough CPU for training. */
export function defaultChannels(cores: number): number {
  return Math.max(1, Math.min(maxChannels, Math.floor(cores / 4)));
}

/** Starts to listen for other ranks. If the port is taken, rejects with AllReduceError `portInUse`. */
export async function startChannels(options: ChannelsOptions): Promise<Channels> {
  const transport = await chooseTransport(options.transport ?? 'Auto', options.credentials);
  const mesh = await Mesh.listen(transport.connector, { ...options, fence: fenceHash(options.fence) });
  return new Channels(options, transport, mesh);
}

/**
 * The {@link Mesh} has several connections to each peer. These are the indexes of the compute thread's connection and
 * of the first comm thread's connection.
 */
const computeChannel = 1;
const firstThreadChannel = 2;

/**
 * When a connection breaks, this rank waits this long before it blames the peer. A failing rank broadcasts the root
 * cause, and that report may still be on its way.
 */
const rootCauseTimeoutMs = 200;

/** The size of the queue from a comm thread to its sender thread. The queue holds a few hundred messages. */
const queueBytes = 16 << 10;

interface ActivePlan {
  state: SharedState;
  plan: AllReducePlan;
  threads: readonly Worker[];
}

/**
 * The main thread's side of the all-reduce: connects to peers, then starts and monitors the comm threads. Its methods
 * must not block the event loop.
 */
export class Channels {
  readonly transport: Transport;
  readonly endpoint: Endpoint;
  readonly #options: ChannelsOptions;
  readonly #mesh: Mesh;
  readonly #stalls: StallDetector;
  readonly #listeners: ((error: AllReduceError) => void)[] = [];
  /** Number of channels in use: the minimum over all ranks. */
  #channels: number;
  #calibrationThread: Worker | undefined;
  #plans = 0;
  #opened: ActivePlan | undefined;
  #watchdog: NodeJS.Timeout | undefined;
  /** Ranks that left cleanly after their last all-reduce. */
  readonly #departed = new Set<number>();
  #failure: AllReduceError | undefined;
  #isClosing = false;

  constructor(options: ChannelsOptions, transport: Transport, mesh: Mesh) {
    this.transport = transport;
    this.#options = options;
    this.#mesh = mesh;
    this.#stalls = new StallDetector(() => currentTimeoutMs(options));
    this.#channels = options.channels;
    this.endpoint = { port: mesh.port, channels: options.channels };
    process.on('exit', this.#resetConnections);
  }

  /**
   * Connects to all ranks, and uses the smallest channel count that any rank offers. If ranks are still missing after
   * `connectTimeoutMs`, rejects with a `peerLost` error that names them.
   */
  async connect(peers: readonly ({ host: string } & Endpoint)[]): Promise<void> {
    this.#channels = Math.min(...peers.map((peer) => peer.channels));
    const addresses = peers.map(({ host, port }) => ({ host, port }));
    await this.#mesh.connect(addresses, firstThreadChannel + this.#channels - 1, this.#options.connectTimeoutMs);
    for (const [rank, link] of this.#mesh.links().entries()) if (link !== undefined) void this.#listen(rank, link);
  }

  /** Measures the speed of this rank's connections. All ranks call it together, after `connect` and before `open`. */
  async calibrate(): Promise<LinkConstants> {
    const workerData: CalibrateData = {
      rank: this.#options.rank,
      ranksPerHost: this.#options.ranksPerHost ?? 1,
      connections: this.#mesh.connections(firstThreadChannel),
    };
    try {
      this.#calibrationThread = new Worker(new URL('./calibrate-thread.ts', import.meta.url), { workerData });
      const [constants] = (await once(this.#calibrationThread, 'message')) as [LinkConstants];
      this.#calibrationThread = undefined;
      return constants;
    } catch (cause) {
      await sleep(rootCauseTimeoutMs);
      throw this.#failure ?? this.#threadError(cause);
    }
  }

  /**
   * Activates an all-reduce plan. All ranks must open the same plans in the same order. The all-reduces of the previous
   * plan must have completed.
   */
  async open(plan: AllReducePlan): Promise<SharedAllReduce> {
    if (this.#failure !== undefined) throw this.#failure;
    await this.#stopThreads();
    const { rank, timeoutMs, minTimeoutMs } = this.#options;
    const routes = planRoutes(plan, this.#channels);
    const isShared = routes.some((route) => route.by === 'channels');
    const arena = layOutArena(plan, routes, isShared ? this.#channels : 0);
    const memory = sharedMemory(arena.bytes);
    const times = timesMemory(plan.buckets.length, arena.channels.length + 1);
    const common = { plan, number: this.#plans++, rank, memory, arena, routes, timeoutMs, minTimeoutMs, times };
    const threads = arena.channels.flatMap((_, channel) =>
      this.#startCommThread(channel, { ...common, connections: this.#mesh.connections(firstThreadChannel + channel) }),
    );
    const opened = { plan, threads, state: new SharedState(memory.buffer, plan.buckets.length) };
    for (const thread of threads) thread.on('error', (cause) => this.abort(this.#threadError(cause)));
    this.#opened = opened;
    void this.#monitorThreads(opened);
    this.#startWatchdog(opened);
    return { ...common, connections: this.#mesh.connections(computeChannel) };
  }

  /**
   * Starts the comm thread of a channel. If the socket buffers are small, also starts a separate sender thread. Without
   * that thread, all ranks could block in a write while no rank reads.
   */
  #startCommThread(channel: number, shared: SharedAllReduce): Worker[] {
    const areLarge = shared.connections.every((connection) => connection === undefined || hasLargeBuffer(connection));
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

  /** Calls `listener` once, with the first failure. A failure can come from a thread, a peer or {@link abort}. */
  onFailure(listener: (error: AllReduceError) => void): void {
    this.#listeners.push(listener);
    if (this.#failure !== undefined) listener(this.#failure);
  }

  /** Aborts the all-reduce. A blocked compute thread throws `error`, and peers receive `reported`. */
  abort(error: AllReduceError, reported = toRecord(error)): void {
    if (this.#failure !== undefined || this.#isClosing) return;
    this.#failure = error;
    this.#opened?.state.fail(toRecord(error));
    this.#broadcast({ kind: 'failed', ...reported });
    this.#mesh.reset();
    for (const listener of this.#listeners) listener(error);
  }

  /** Notifies peers that this rank is leaving, and stops the threads. */
  async close(): Promise<void> {
    this.#isClosing = true;
    this.#broadcast({ kind: 'leaving' });
    if (this.#calibrationThread !== undefined) await this.#terminate([this.#calibrationThread], () => true);
    await this.#stopThreads();
    process.off('exit', this.#resetConnections);
    this.#mesh.close();
  }

  /** Unblocks all threads on exit, because a process cannot exit while one of its threads is blocked on a socket. */
  readonly #resetConnections = () => {
    this.#mesh.reset();
  };

  async #stopThreads(): Promise<void> {
    const opened = this.#opened;
    if (opened === undefined) return;
    this.#opened = undefined;
    clearInterval(this.#watchdog);
    opened.state.close(); // wakes threads that wait for buckets
    await this.#terminate(opened.threads, () => opened.state.isBlocked);
  }

  /** Terminates threads. A thread cannot end while it is blocked on a socket, so this also resets the connections. */
  async #terminate(threads: readonly Worker[], areBlocked: () => boolean): Promise<void> {
    const wake = () => areBlocked() && this.#mesh.reset();
    wake();
    const again = setInterval(wake, 20);
    await Promise.all(threads.map((thread) => thread.terminate()));
    clearInterval(again);
  }

  async #monitorThreads(opened: ActivePlan): Promise<void> {
    while (this.#opened === opened && this.#failure === undefined) {
      await opened.state.alarmed();
      const record = opened.state.failure();
      const suspect = opened.state.suspected;
      if (record !== undefined) this.abort(fromRecord(record));
      else if (suspect !== undefined) void this.#blameAfterGracePeriod(suspect);
    }
  }

  /** Blames `suspect` for a broken connection, unless a failure report arrives first. */
  async #blameAfterGracePeriod(suspect: number): Promise<void> {
    await sleep(rootCauseTimeoutMs);
    // If the event loop was busy, a failure report may have arrived but not been handled. Process such messages first.
    await setImmediate();
    this.abort(peerLostError(suspect, 'it closed the connection'));
  }

  async #listen(rank: number, link: Link): Promise<void> {
    try {
      for (;;) this.#onLinkMessage(rank, await link.next());
    } catch (error) {
      if (!this.#departed.has(rank)) this.abort(peerLostError(rank, (error as Error).message));
    }
  }

  #onLinkMessage(rank: number, message: LinkMessage): void {
    if (message.kind === 'leaving') this.#departed.add(rank);
    if (message.kind === 'waiting') this.#stalls.recordWait(rank, message.for, performance.now());
    if (message.kind !== 'failed') return;
    const { code, message: text, blamedRank = rank } = message;
    const original = new AllReduceError(code, text, { blamedRank });
    // Keep the code `nonFinite`. Reporting `peerLost` instead would restart the job, which would only fail again.
    if (code === 'nonFinite') return this.abort(original);
    // If the peer reports a lost rank, a timeout or corrupt data, forward the report unchanged, even if it blames this
    // rank. Treat any other failure as the loss of the reporting peer.
    const isOfAllReduce = code === 'peerLost' || code === 'allReduceTimeout' || code === 'corruptFrame';
    const asPeerLost = new AllReduceError('peerLost', `rank ${rank} aborted the all-reduce: ${text}`, { blamedRank });
    const isBlamed = blamedRank === this.#options.rank;
    this.abort(isOfAllReduce && !isBlamed ? original : asPeerLost, toRecord(isOfAllReduce ? original : asPeerLost));
  }

  /** Periodically checks the threads. Aborts if a thread has waited too long, or waits for a rank that has left. */
  #startWatchdog({ plan, state }: ActivePlan): void {
    const { timeoutMs } = this.#options;
    const poll = () => {
      const threads = Array.from({ length: maxThreads }, (_, thread) => state.blocked(thread));
      const left = threads.find((blocked) => blocked !== undefined && this.#departed.has(blocked.peer));
      if (left !== undefined) this.abort(peerLostError(left.peer, 'it left during an all-reduce'));
      const stall = this.#stalls.check(threads, performance.now(), (peer) =>
        this.#broadcast({ kind: 'waiting', for: peer }),
      );
      if (stall === undefined) return;
      const { layer } = plan.buckets[stall.bucket]!;
      const step = state.firstStep + state.submitted(stall.bucket) - 1;
      this.abort(timeoutError({ ...stall, layer, step }, currentTimeoutMs(this.#options)));
    };
    this.#watchdog = setInterval(poll, Math.min(1000, Math.max(20, timeoutMs / 8))).unref();
  }

  #broadcast(message: LinkMessage): void {
    for (const link of this.#mesh.links()) link?.send(message);
  }

  #threadError(cause: unknown): AllReduceError {
    const { rank } = this.#options;
    return new AllReduceError('peerLost', `a comm thread failed: ${String(cause)}`, {
      blamedRank: rank,
      cause,
    });
  }
}
