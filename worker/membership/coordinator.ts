import * as grpc from '@grpc/grpc-js';
import type { GroupStartup, Straggler } from '@hayate/crds/worker-report.ts';
import { aggregateConfusionMatrix, aggregateMetrics, MeanLoss } from './aggregate.ts';
import { type CoordinatorMessage, type MemberMessage, type Question } from './channel.ts';
import {
  type Chunk,
  type ControlServer,
  ControlService,
  type Gather,
  type Hello,
  type Question as QuestionMessage,
  type Rejection,
  type RowResults,
  type ValidationDecision,
  type ValidationReport,
  type Warning,
} from './generated/control.ts';
import {
  type Effect,
  emptyQuorum,
  type Group,
  isTerminal,
  lateRanks,
  type Quorum,
  type QuorumEvent,
  transition,
} from './quorum.ts';
import { StragglerDetector } from './stragglers.ts';

export interface CoordinatorOptions {
  group: Group;
  heartbeatMs: number;
  /** How long to wait for the hello message on a new connection. */
  helloMs: number;
  /** Monotonic milliseconds. */
  clock: () => number;
  /** Makes the early-stopping decision from the global validation metrics after `step`. */
  decide: (step: number, metrics: Readonly<Record<string, number>>) => ValidationDecision;
  /** Called before `decide`, if validation computes a confusion matrix. */
  onConfusionMatrix?: ((matrix: number[][]) => void) | undefined;
  /** Called before the decision on a validation, with the samples that all ranks have evaluated. */
  onValidated?: ((step: number, samples: number) => void) | undefined;
  /** Gets the row results of all ranks before `decide` is called for their step. It must store them at once. */
  onRowResults?: ((rank: number, results: RowResults) => void) | undefined;
  onStraggler?: ((straggler: Straggler | undefined) => void) | undefined;
  /** Answers another rank. Until it resolves, that rank counts as waiting for rank 0, and not as late. */
  answer?: ((question: Question) => Promise<Answer>) | undefined;
  onWarning?: ((warning: Warning) => void) | undefined;
}

export type Answer = Iterable<Uint8Array> | AsyncIterable<Uint8Array>;

interface Connection {
  send: (message: CoordinatorMessage) => void;
  close: () => void;
}

/** The callbacks that tell the coordinator when one rank's message arrives, or when its connection is lost. */
export interface CoordinatorEnd {
  receive: (message: MemberMessage) => void;
  lost: (message: string) => void;
}

type FetchCall<Request> = grpc.ServerWritableStream<Request, Chunk>;

type OnSent = (bytes: number) => void;

export const chunkBytes = 512 << 10;

/**
 * Rank 0's side of the control protocol. Passes messages, disconnects and timer ticks to the state machine in
 * quorum.ts, and performs the resulting actions. Other ranks connect over gRPC, and rank 0 calls `accept` directly.
 */
export class Coordinator {
  readonly #options: CoordinatorOptions;
  readonly #server: grpc.Server;
  readonly #connections = new Map<number, Connection>();
  readonly #timer: NodeJS.Timeout;
  readonly #losses: MeanLoss;
  readonly #stragglers: StragglerDetector;
  #validation: { step: number; byRank: Map<number, ValidationReport> } = { step: -1, byRank: new Map() };
  /** The values received so far for each unfinished all-gather, by channel name and then by rank. */
  readonly #gathers = new Map<string, Map<number, string>>();
  /** The hello message of each unanswered question, which identifies the rank that asks. */
  readonly #blockedCalls = new Set<Hello>();
  #advances = 0;
  #quorum: Quorum = emptyQuorum;
  #lastTickMs: number;
  #state: { chunks: readonly Uint8Array[]; pendingRanks: Set<number>; onSent: OnSent } | undefined;
  /** Resolves when {@link offerState} is called. Requests for rank 0's state can arrive earlier, and wait for this. */
  readonly #stateOffered = Promise.withResolvers<void>();
  readonly #stateSent = Promise.withResolvers<void>();
  #group: Group;

  /** Registers the gRPC Control service on `server`. {@link close} removes the service. */
  constructor(server: grpc.Server, options: CoordinatorOptions) {
    this.#options = options;
    this.#group = options.group;
    this.#losses = new MeanLoss(options.group.worldSize);
    this.#stragglers = new StragglerDetector(options.group.worldSize, (found) => options.onStraggler?.(found));
    this.#server = server;
    const service: ControlServer = {
      join: (call) => this.#join(call),
      fetchState: (call) => void this.#fetchState(call),
      ask: (call) => void this.#answer(call).catch((error: unknown) => call.emit('error', error)),
    };
    this.#server.addService({ ...ControlService, join: { ...ControlService.join, responseSerialize } }, service);
    this.#lastTickMs = options.clock();
    this.#timer = setInterval(() => this.#tick(), options.heartbeatMs);
  }

  /** Lets other ranks fetch rank 0's training state. Resolves when the state has been sent to all `ranks`. */
  offerState(chunks: readonly Uint8Array[], ranks: readonly number[], onSent: OnSent = () => {}): Promise<void> {
    this.#state = { chunks, pendingRanks: new Set(ranks), onSent };
    this.#stateOffered.resolve();
    return this.#stateSent.promise;
  }

  /**
   * The startup progress of all ranks. The operator reads this value from the /status endpoint. Whenever the value
   * shows progress, the operator extends the job's startup deadline.
   */
  get startup(): GroupStartup {
    return { advances: this.#advances, ...lateRanks(this.#group, this.#quorum, this.#waitingRanks())?.slowest };
  }

  /** Restarts the startup timeout. Call it when startup makes progress that no heartbeat reports. */
  restartStartupTimeout(): void {
    this.#advances++;
    this.#group = { ...this.#group, startDeadlineMs: this.#options.clock() + this.#group.startupMs };
  }

  /** Accepts a connection. The peer's rank is unknown until its hello message arrives. */
  accept(connection: Connection): CoordinatorEnd {
    let rank: number | undefined;
    return {
      receive: (message) => {
        const { $case: kind, value } = message;
        if (kind === 'hello') {
          if (rank === undefined && this.#apply({ kind, hello: value }, connection)) rank = value.rank;
        } else if (rank === undefined) {
          reject(connection, { class: 'configuration', reason: 'the first message must be a hello', retry: false });
        } else if (kind === 'validationReport') {
          this.#onValidationReport(rank, value);
        } else if (kind === 'rowResults') {
          this.#options.onRowResults?.(rank, value);
          connection.send({ $case: 'rowsStored', value: {} });
        } else if (kind === 'gather') {
          this.#onGather(rank, value);
        } else if (kind === 'warning') {
          this.#options.onWarning?.(value);
        } else {
          if (kind === 'heartbeat') this.#losses.add(rank, value.step, value.losses);
          if (kind === 'heartbeat' && value.totals) this.#stragglers.record(rank, value.totals);
          const knownAdvances = this.#quorum.joined.get(rank)?.startup?.advances ?? 0;
          if (kind === 'heartbeat' && (value.startup?.advances ?? 0) > knownAdvances) this.restartStartupTimeout();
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

  hasJoined(rank: number): boolean {
    return this.#quorum.joined.has(rank);
  }

  close(): void {
    clearInterval(this.#timer);
    this.#server.removeService(ControlService);
    if (this.#quorum.phase === 'aborted') for (const connection of this.#connections.values()) connection.close();
  }

  #tick(): void {
    const now = this.#options.clock();
    const lateMs = now - this.#lastTickMs - this.#options.heartbeatMs;
    this.#lastTickMs = now;
    const wasPaused = lateMs > this.#group.heartbeatTimeoutMs / 2;
    this.#apply(wasPaused ? { kind: 'paused', ms: lateMs } : { kind: 'tick', waiting: this.#waitingRanks() });
    if (!isTerminal(this.#quorum)) this.#broadcast();
    this.#stragglers.check();
  }

  #waitingRanks(): number[] {
    const gathering = [...this.#gathers.values()].flatMap((byRank) => [...byRank.keys()]);
    return [...gathering, ...this.#blockedCalls.values().map(({ rank }) => rank)];
  }

  /** Passes `event` to the state machine and performs the resulting actions. Returns false if `sender` is rejected. */
  #apply(event: QuorumEvent, sender?: Connection): boolean {
    const { quorum, effects } = transition(this.#group, this.#quorum, event, this.#options.clock());
    this.#quorum = quorum;
    for (const effect of effects) this.#perform(effect, sender);
    return !effects.some((effect) => effect.kind === 'reject');
  }

  #perform(effect: Effect, sender: Connection | undefined): void {
    switch (effect.kind) {
      case 'reject':
        if (sender !== undefined) reject(sender, effect.rejection);
        return;
      case 'welcome':
        if (sender !== undefined) this.#connections.set(effect.rank, sender);
        sender?.send({ $case: 'welcome', value: {} });
        return;
      case 'broadcast':
        this.#broadcast(effect.message);
    }
  }

  /**
   * Sends `message` to all ranks. If there is no message, sends a heartbeat instead. If there are new training losses,
   * a heartbeat with those losses is sent before `message`. This order matters because `message` may trigger a
   * checkpoint, and the ranks should have the losses by then.
   */
  #broadcast(message?: CoordinatorMessage): void {
    const value = this.#losses.take();
    for (const connection of this.#connections.values()) {
      if (message === undefined || value.losses.length > 0) connection.send({ $case: 'heartbeat', value });
      if (message !== undefined) connection.send(message);
    }
  }

  /** Collects validation reports. Broadcasts the decision once all ranks have reported. */
  #onValidationReport(rank: number, report: ValidationReport): void {
    const { step } = report;
    if (isTerminal(this.#quorum)) return;
    if (this.#validation.step !== step) this.#validation = { step, byRank: new Map() };
    const { byRank } = this.#validation;
    byRank.set(rank, report);
    const { worldSize } = this.#group;
    if (byRank.size < worldSize) return;
    const inOrder = Array.from({ length: worldSize }, (_, each) => byRank.get(each)?.measures ?? []);
    const samples = byRank.values().reduce((sum, each) => sum + (each.samples ?? 0), 0);
    this.#options.onValidated?.(step, samples);
    const matrix = aggregateConfusionMatrix(inOrder);
    if (matrix !== undefined) this.#options.onConfusionMatrix?.(matrix);
    this.#broadcast({ $case: 'validationDecision', value: this.#options.decide(step, aggregateMetrics(inOrder)) });
  }

  #onGather(rank: number, { channel, values: [own = ''] }: Gather): void {
    if (isTerminal(this.#quorum)) return;
    const byRank = (this.#gathers.get(channel) ?? new Map<number, string>()).set(rank, own);
    this.#gathers.set(channel, byRank);
    if (byRank.size < this.#group.worldSize) return;
    this.#gathers.delete(channel);
    const values = Array.from({ length: byRank.size }, (_, each) => byRank.get(each)!);
    this.#broadcast({ $case: 'gather', value: { channel, values } });
  }

  #join(call: Parameters<ControlServer['join']>[0]): void {
    const end = this.accept({ send: (body) => void call.write({ body }), close: () => call.end() });
    const helloTimer = setTimeout(() => call.end(), this.#options.helloMs);
    const gone = (message: string) => {
      clearTimeout(helloTimer);
      end.lost(message);
    };
    call.on('data', ({ body }: { body: MemberMessage | undefined }) => {
      if (body?.$case === 'hello') clearTimeout(helloTimer);
      if (body !== undefined) end.receive(body);
    });
    call.on('end', () => {
      gone('it closed its control connection');
      call.end();
    });
    call.on('cancelled', () => gone('its control connection broke'));
    call.on('error', (error: Error) => gone(`its control connection failed (${error.message})`));
  }

  async #fetchState(call: FetchCall<Hello>): Promise<void> {
    call.on('error', () => {});
    if (!this.#isOfAttempt(call.request)) return refuse(call, 'state');
    await this.#stateOffered.promise;
    const { chunks, pendingRanks, onSent } = this.#state!;
    if (pendingRanks.has(call.request.rank)) await stream(call, chunks, onSent);
    if (!call.cancelled) pendingRanks.delete(call.request.rank);
    if (pendingRanks.size === 0) this.#stateSent.resolve();
    call.end();
  }

  async #answer(call: FetchCall<QuestionMessage>): Promise<void> {
    call.on('error', () => {});
    const { hello, body } = call.request;
    const { answer } = this.#options;
    if (!this.#isOfAttempt(hello) || body === undefined || answer === undefined) return refuse(call, 'answers');
    this.#blockedCalls.add(hello);
    const chunks = await answer(body).finally(() => this.#blockedCalls.delete(hello));
    for await (const chunk of chunks) await stream(call, [chunk]);
    call.end();
  }

  #isOfAttempt(hello: Hello | undefined): hello is Hello {
    return hello?.jobUid === this.#group.jobUid && hello.attempt === this.#group.attempt;
  }
}

const encoded = new WeakMap<CoordinatorMessage, Buffer>();

/**
 * Serializes a message and caches the bytes, so that a broadcast to all ranks serializes the message only once. This
 * matters most for the message that lists all peers, which is large.
 */
function responseSerialize({ body }: { body: CoordinatorMessage }): Buffer {
  const bytes = encoded.get(body) ?? ControlService.join.responseSerialize({ body });
  encoded.set(body, bytes);
  return bytes;
}

function refuse(call: FetchCall<unknown>, what: string): void {
  call.emit('error', { code: grpc.status.FAILED_PRECONDITION, details: `no ${what} for this job and attempt` });
}

export async function stream(call: FetchCall<unknown>, parts: readonly Uint8Array[], onSent?: OnSent): Promise<void> {
  for (const part of parts) {
    for (let at = 0; at < part.length; at += chunkBytes) {
      if (call.cancelled) return;
      const hasCapacity = call.write({ data: part.subarray(at, at + chunkBytes) });
      if (!hasCapacity) await drained(call);
    }
    onSent?.(part.length);
  }
}

function drained(call: FetchCall<unknown>): Promise<void> {
  return new Promise((resolve) => {
    const done = () => {
      call.off('drain', done).off('cancelled', done);
      resolve();
    };
    call.on('drain', done).on('cancelled', done);
  });
}

function reject(connection: Connection, value: Rejection): void {
  connection.send({ $case: 'rejection', value });
  connection.close();
}
