import * as grpc from '@grpc/grpc-js';
import { portInUse } from '../errors/port-in-use.ts';
import { MeanLoss, metricsOf } from './aggregate.ts';
import { type CoordinatorMessage, channelOptions, type MemberMessage } from './channel.ts';
import {
  type ControlServer,
  ControlService,
  type Measure,
  type Measured,
  type Refusal,
  type ValidationDecision,
} from './generated/control.ts';
import { formatAddress } from './hosts.ts';
import { type Effect, emptyQuorum, type Group, isOver, type Quorum, type QuorumEvent, transition } from './quorum.ts';

export interface CoordinatorOptions {
  group: Group;
  host: string;
  port: number;
  heartbeatMs: number;
  /** A connection that has sent no hello after this time is closed. */
  helloMs: number;
  /** Monotonic milliseconds. */
  clock: () => number;
  /** A step that no rank can have passed 1 s from now. */
  stopStep: () => number;
  /** Decides what follows from the metrics of all validation samples after `step`. */
  judge: (step: number, metrics: Readonly<Record<string, number>>) => ValidationDecision;
}

/** How the coordinator sends to a member. */
interface Connection {
  send: (message: CoordinatorMessage) => void;
  close: () => void;
}

/** How the coordinator receives from a member. */
export interface CoordinatorEnd {
  receive: (message: MemberMessage) => void;
  lost: (message: string) => void;
}

type StateCall = Parameters<ControlServer['fetchState']>[0];

/** Bytes of state in one message. */
const stateChunkBytes = 512 << 10;

/**
 * Rank 0's side of the group. It turns messages, broken connections and the passing of time into events of the quorum,
 * and sends the messages that follow from them. Other ranks connect by gRPC. Rank 0's own member calls {@link
 * Coordinator.accept}.
 */
export class Coordinator {
  readonly #options: CoordinatorOptions;
  readonly #server: grpc.Server;
  /** The connection of each rank that has joined. */
  readonly #connections = new Map<number, Connection>();
  readonly #timer: NodeJS.Timeout;
  readonly #losses: MeanLoss;
  #measured: { step: number; byRank: Map<number, readonly Measure[]> } = { step: -1, byRank: new Map() };
  #quorum: Quorum = emptyQuorum;
  #tickedMs: number;
  #state: readonly Uint8Array[] | undefined;
  port = 0;

  /** Starts to listen. Throws {@link PortInUseError}. */
  static async listen(options: CoordinatorOptions): Promise<Coordinator> {
    // gRPC would print errors to stderr, but the worker's log reports them already.
    grpc.setLogVerbosity(grpc.logVerbosity.NONE);
    const coordinator = new Coordinator(options);
    const address = formatAddress(options);
    try {
      coordinator.port = await new Promise<number>((resolve, reject) => {
        coordinator.#server.bindAsync(address, grpc.ServerCredentials.createInsecure(), (error, port) => {
          if (error === null) resolve(port);
          else reject(error);
        });
      });
    } catch (cause) {
      await coordinator.close(0);
      throw portInUse(options.host, options.port, 'free it or set communication.port', cause);
    }
    return coordinator;
  }

  private constructor(options: CoordinatorOptions) {
    this.#options = options;
    this.#losses = new MeanLoss(options.group.worldSize);
    this.#server = new grpc.Server({
      ...channelOptions,
      'grpc.max_concurrent_streams': 16,
      'grpc.max_metadata_size': 8192,
    });
    const service: ControlServer = {
      join: (call) => this.#join(call),
      fetchState: (call) => void this.#fetchState(call),
    };
    this.#server.addService(ControlService, service);
    this.#tickedMs = options.clock();
    this.#timer = setInterval(() => this.#tick(), options.heartbeatMs);
  }

  /** Offers rank 0's state, in the checkpoint format, to ranks that start from different bytes. */
  offerState(chunks: readonly Uint8Array[]): void {
    this.#state = chunks;
  }

  /** Takes a new connection. Its rank is unknown until the hello. */
  accept(connection: Connection): CoordinatorEnd {
    let rank: number | undefined;
    return {
      receive: (message) => {
        const { $case: kind, value } = message;
        if (kind === 'hello') {
          if (rank === undefined && this.#apply({ kind, hello: value }, connection)) rank = value.rank;
        } else if (rank === undefined) {
          refuse(connection, { class: 'configuration', reason: 'the first message must be a hello', retry: false });
        } else if (kind === 'stopRequest') {
          this.#apply({ kind, rank, afterStep: this.#options.stopStep() });
        } else if (kind === 'measured') {
          this.#take(rank, value);
        } else {
          if (kind === 'heartbeat') this.#losses.add(rank, value.step, value.losses);
          this.#apply({ kind: 'message', rank, message });
        }
      },
      lost: (message) => {
        if (rank === undefined || this.#connections.get(rank) !== connection) return;
        this.#connections.delete(rank);
        this.#apply({ kind: 'lost', rank, message: `rank ${rank}: ${message}` });
      },
    };
  }

  /** Gives members up to `flushMs` to take their last message and leave, then closes everything. */
  async close(flushMs: number): Promise<void> {
    clearInterval(this.#timer);
    await new Promise<void>((resolve) => {
      const timer = setTimeout(resolve, flushMs);
      this.#server.tryShutdown(() => {
        clearTimeout(timer);
        resolve();
      });
    });
    this.#server.forceShutdown();
  }

  #tick(): void {
    const now = this.#options.clock();
    const lateMs = now - this.#tickedMs - this.#options.heartbeatMs;
    this.#tickedMs = now;
    this.#apply(lateMs > this.#options.group.deadMs / 2 ? { kind: 'slept', ms: lateMs } : { kind: 'tick' });
    if (!isOver(this.#quorum)) this.#pulse();
  }

  #pulse(): void {
    this.#broadcast({ $case: 'pulse', value: { loss: this.#losses.newest() } });
  }

  /** True unless the sender was refused. */
  #apply(event: QuorumEvent, sender?: Connection): boolean {
    const { quorum, effects } = transition(this.#options.group, this.#quorum, event, this.#options.clock());
    this.#quorum = quorum;
    for (const effect of effects) this.#perform(effect, sender);
    return !effects.some((effect) => effect.kind === 'refuse');
  }

  #perform(effect: Effect, sender: Connection | undefined): void {
    switch (effect.kind) {
      case 'refuse':
        if (sender !== undefined) refuse(sender, effect.refusal);
        return;
      case 'welcome':
        if (sender !== undefined) this.#connections.set(effect.rank, sender);
        sender?.send({ $case: 'welcome', value: {} });
        return;
      case 'broadcast':
        if (effect.message.$case === 'dismissed') this.#pulse(); // nobody leaves without the last step's loss
        this.#broadcast(effect.message);
    }
  }

  #broadcast(message: CoordinatorMessage): void {
    for (const connection of this.#connections.values()) connection.send(message);
  }

  /** Collects what the ranks have measured after a step. When all have sent theirs, all are told what follows. */
  #take(rank: number, { step, measures }: Measured): void {
    if (isOver(this.#quorum)) return;
    if (this.#measured.step !== step) this.#measured = { step, byRank: new Map() };
    const { byRank } = this.#measured;
    byRank.set(rank, measures);
    const { worldSize } = this.#options.group;
    if (byRank.size < worldSize) return;
    const inOrder = Array.from({ length: worldSize }, (_, each) => byRank.get(each) ?? []);
    this.#broadcast({ $case: 'judged', value: this.#options.judge(step, metricsOf(inOrder)) });
  }

  #join(call: Parameters<ControlServer['join']>[0]): void {
    const end = this.accept({ send: (body) => void call.write({ body }), close: () => call.end() });
    const nobody = setTimeout(() => call.end(), this.#options.helloMs);
    const gone = (message: string) => {
      clearTimeout(nobody);
      end.lost(message);
    };
    call.on('data', ({ body }: { body: MemberMessage | undefined }) => {
      if (body?.$case === 'hello') clearTimeout(nobody);
      if (body !== undefined) end.receive(body);
    });
    call.on('end', () => {
      gone('it closed its control connection');
      call.end();
    });
    call.on('cancelled', () => gone('its control connection broke'));
    call.on('error', (error: Error) => gone(`its control connection failed (${error.message})`));
  }

  async #fetchState(call: StateCall): Promise<void> {
    const { jobUid, attempt } = this.#options.group;
    const { request } = call;
    call.on('error', () => {});
    if (request.jobUid !== jobUid || request.attempt !== attempt || this.#state === undefined) {
      call.emit('error', { code: grpc.status.FAILED_PRECONDITION, details: 'no state for this job and attempt' });
      return;
    }
    for (const chunk of this.#state) {
      for (let at = 0; at < chunk.length; at += stateChunkBytes) {
        if (call.cancelled) return;
        const mayGoOn = call.write({ data: chunk.subarray(at, at + stateChunkBytes) });
        if (!mayGoOn) await drained(call);
      }
    }
    call.end();
  }
}

function drained(call: StateCall): Promise<void> {
  return new Promise((resolve) => {
    call.once('drain', resolve);
    call.once('cancelled', resolve);
  });
}

function refuse(connection: Connection, value: Refusal): void {
  connection.send({ $case: 'refusal', value });
  connection.close();
}
