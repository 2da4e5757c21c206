import { setTimeout as sleep } from 'node:timers/promises';
import type { FailureClass } from '@hayate/crds/exit-codes.ts';
import type { LinkConstants } from '../communication/types.ts';
import { linkCheckMs } from './blame.ts';
import type { CoordinatorMessage, Question } from './channel.ts';
import { chunkBytes } from './coordinator.ts';
import { type DialOptions, type DialResult, dial, type Link } from './dial.ts';
import type {
  Abort,
  Done,
  LinkReport,
  PeerInfo,
  RankStartup,
  Ready,
  Start,
  StepTotals,
  Stop,
  ValidationDecision,
  ValidationReport,
  Warning,
} from './generated/control.ts';
import { parseFailureClass } from './quorum.ts';

/** The attempt was aborted. This rank exits with failure class `code`. */
export class MembershipError extends Error {
  override readonly name = 'MembershipError';
  readonly code: FailureClass;
  readonly retryable = true;
  readonly blamedRank: number | undefined;
  /** The failure class of the blamed rank, if it reported one. */
  readonly rootClass: FailureClass | undefined;
  constructor(code: FailureClass, message: string, blamedRank?: number, rootClass?: FailureClass) {
    super(message);
    this.rootClass = rootClass;
    this.code = code;
    this.blamedRank = blamedRank;
  }
}

export interface MemberOptions extends DialOptions {
  /** Address of rank 0, for error messages. */
  rank0: string;
  startupMs: number;
  heartbeatMs: number;
  heartbeatTimeoutMs: number;
  /** Called with the global mean loss of each step. The final loss arrives before {@link Member.done} returns. */
  onLoss: (loss: number, step: number) => void;
  /** Must keep this rank from starting another step until `onStop` is called. Returns the step that is running. */
  prepareStop: () => number;
  onStop: (stop: Stop) => void;
  onValidationDecision: (decision: ValidationDecision) => void;
  /** Returns this rank's startup progress for each heartbeat. Returns undefined once the rank is training. */
  startup?: () => RankStartup | undefined;
  /** Tests this rank's network links after a failed all-reduce. Must not reject. If omitted, no fault is reported. */
  checkLinks?: () => Promise<LinkReport>;
  /** Returns the field of that name in a {@link LinkReport}. */
  waitsInCollective?: () => boolean | undefined;
  /** Called once if the attempt is aborted. Pending and later calls of the Member's methods throw the same error. */
  onEnd: (error: MembershipError) => void;
}

/** Maximum length of a failure message. An oversized message would break the connection. */
const maxCharacters = 2048;

/**
 * How long a rank waits for rank 0 to name the root cause of a failed all-reduce. This is long enough to detect a peer
 * that has failed or exited. Detecting a peer that has only stopped responding takes longer, and waiting for that would
 * delay the restart.
 */
const maxBlameMs = 3000;

/**
 * The client that a rank uses to talk to rank 0. Call the methods in the order in which they are declared. `ask` may
 * be called early, and then waits until `join` has succeeded.
 */
export class Member {
  readonly #options: MemberOptions;
  /**
   * Resolves once this rank has joined. It never rejects, even if joining fails. A rejection would make a
   * question for an executable fail, and this rank would then needlessly compile the training step itself.
   */
  readonly #joined = Promise.withResolvers<Link>();
  readonly #table = Promise.withResolvers<readonly PeerInfo[]>();
  readonly #constants = Promise.withResolvers<LinkConstants>();
  readonly #start = Promise.withResolvers<Start>();
  readonly #completed = Promise.withResolvers<void>();
  readonly #ended = Promise.withResolvers<never>();
  readonly #gathers = new Map<string, (values: readonly string[]) => void>();
  /** A callback for each message with row results that rank 0 has not answered yet. It answers them in order. */
  readonly #unstoredRows: (() => void)[] = [];
  readonly #dialing = new AbortController();
  #end: MembershipError | undefined;
  #link: Link | undefined;
  #timer: NodeJS.Timeout | undefined;
  #lastSeenMs = 0;
  #lastTickMs = 0;
  #left = false;
  #isDiagnosing = false;
  #step = 0;
  #losses: number[] = [];
  #totals: StepTotals | undefined;

  constructor(options: MemberOptions) {
    this.#options = options;
    this.#ended.promise.catch(() => {});
  }

  get hasJoined(): boolean {
    return this.#link !== undefined;
  }

  /** Resolves when rank 0 has accepted this rank. Other ranks may not have joined yet. */
  async join(): Promise<void> {
    const { startupMs, rank0, clock } = this.#options;
    const owner = {
      onMessage: (message: CoordinatorMessage) => this.#onMessage(message),
      onClosed: (reason: string) => this.#finish(new MembershipError('peerLost', `lost rank 0: ${reason}`, 0)),
    };
    const timer = setTimeout(() => this.#dialing.abort(), startupMs).unref();
    let response: DialResult;
    try {
      response = await Promise.race([dial(this.#options, owner, this.#dialing.signal), this.#ended.promise]);
    } catch (cause) {
      if (cause instanceof MembershipError) throw cause;
      const lastError = cause instanceof Error ? cause.message : String(cause);
      const message = `rank 0 at ${rank0} did not respond within ${startupMs / 1000} s (limits.startupSeconds): ${lastError}`;
      throw this.#finish(new MembershipError('peerLost', message, 0));
    } finally {
      clearTimeout(timer);
    }
    if (response.kind === 'rejected') {
      const { rejection } = response;
      throw this.#finish(
        new MembershipError(parseFailureClass(rejection.class), `rejected by rank 0: ${rejection.reason}`),
      );
    }
    this.#link = response.link;
    this.#joined.resolve(response.link);
    this.#lastSeenMs = clock();
    this.#lastTickMs = clock();
    this.#timer = setInterval(() => this.#tick(), this.#options.heartbeatMs);
  }

  /** Resolves to rank 0's answer, once rank 0 has it. The answer is empty if rank 0 will never have it. */
  async ask(question: Question): Promise<Uint8Array> {
    const link = await this.#joined.promise;
    const asking = link.ask(this.#options.hello, question).catch(({ message }: Error) => {
      throw new MembershipError('peerLost', `could not fetch the ${question.$case} from rank 0: ${message}`, 0);
    });
    return await this.orEnd(asking);
  }

  /** Sends this rank's device and endpoint. If all ranks are compatible, resolves to the PeerInfo of every rank. */
  async sharePeerInfo(value: PeerInfo): Promise<readonly PeerInfo[]> {
    this.#link?.send({ $case: 'peerInfo', value });
    return await this.orEnd(this.#table.promise);
  }

  /** Sends this rank's measured link latency and bandwidth. Resolves to the values merged over all ranks. */
  async shareConstants({ allReduceTimes, ...value }: LinkConstants): Promise<LinkConstants> {
    this.#link?.send({ $case: 'constants', value });
    // Rank 0 does not merge `allReduceTimes`, because GPU ranks have already agreed on these times through NCCL.
    return { ...(await this.orEnd(this.#constants.promise)), ...(allReduceTimes && { allReduceTimes }) };
  }

  /** Sends the digests of this rank's plan and training state. Resolves once the plans of all ranks match. */
  async ready(value: Ready): Promise<Start> {
    this.#link?.send({ $case: 'ready', value });
    const start = await this.orEnd(this.#start.promise);
    this.#step = start.step;
    return start;
  }

  /** Copies rank 0's training state into `targets`. */
  async fetchState(targets: readonly Uint8Array[]): Promise<void> {
    if (this.#link === undefined) throw new Error('fetchState before join');
    const fetching = this.#link.fetchState(this.#options.hello, targets).catch(({ message }: Error) => {
      throw new MembershipError('peerLost', `could not fetch the state of rank 0: ${message}`, 0);
    });
    await this.orEnd(fetching);
  }

  /** Resolves to every rank's `value` once all ranks have called. Calls with the same `channel` must not overlap. */
  async allGather(channel: string, value: string): Promise<readonly string[]> {
    const gathered = new Promise<readonly string[]>((resolve) => this.#gathers.set(channel, resolve));
    if (this.#losses.length > 0) this.#sendHeartbeat();
    this.#link?.send({ $case: 'gather', value: { channel, values: [value] } });
    return await this.orEnd(gathered);
  }

  stepped(step: number, loss: number, totals?: StepTotals): void {
    this.#totals = totals;
    this.#step = step;
    this.#losses.push(loss);
  }

  /**
   * Sends more results of this rank's validation rows at once, so that they precede its validation metrics. Resolves
   * when rank 0 has stored them, and never if the attempt is aborted first.
   */
  async reportRows(step: number, lines: Uint8Array): Promise<void> {
    let stored: Promise<void> | undefined;
    for (let at = 0; at < lines.length; at += chunkBytes) {
      stored = new Promise((resolve) => this.#unstoredRows.push(resolve));
      this.#link?.send({ $case: 'rowResults', value: { step, lines: lines.subarray(at, at + chunkBytes) } });
    }
    await stored;
  }

  /** Sends this rank's validation metrics. The response arrives through `onValidationDecision`. */
  reportValidation(value: ValidationReport): void {
    this.#sendHeartbeat();
    this.#link?.send({ $case: 'validationReport', value });
  }

  /** Sends a warning to rank 0, which reports it to the operator. The warning is held until this rank has joined. */
  warn({ reason, message }: Warning): void {
    const value = { reason, message: message.slice(0, maxCharacters) };
    void this.#joined.promise.then((link) => link.send({ $case: 'warning', value }));
  }

  /** Asks all ranks to stop at the same step. `onStop` receives the step. Returns false if this rank has not joined. */
  requestStop(): boolean {
    this.#link?.send({ $case: 'stopRequest', value: {} });
    return this.#link !== undefined;
  }

  /** Waits at the final barrier. A rank that exited without waiting would be reported as lost. */
  async done(value: Done): Promise<void> {
    this.#sendHeartbeat();
    this.#link?.send({ $case: 'done', value });
    await this.orEnd(this.#completed.promise);
    this.#leave();
  }

  /**
   * Reports a failure to rank 0. Another rank may have failed first, so this method then waits up to
   * `rootCauseTimeoutMs` for rank 0 to name the root cause. If rank 0 has started a check of the network links, the
   * method also waits for the result of that check.
   *
   * If `cause` blames no rank, the report is delayed, so that a rank that knows more can report first.
   */
  async abort(cause: Abort, rootCauseTimeoutMs: number): Promise<MembershipError> {
    const isOwn = cause.blamedRank === this.#options.hello.rank;
    const own = isOwn
      ? new MembershipError(parseFailureClass(cause.class), cause.message, cause.blamedRank)
      : errorForRank(cause, -1);
    if (this.#link !== undefined) {
      // Send a heartbeat with the current step, because rank 0 may blame the rank that is furthest behind. The step in
      // the previous heartbeat can be 2 s out of date.
      if (this.#end === undefined && !this.#left) this.#sendHeartbeat();
      if (mayLearnRootCause(cause) && this.#options.hello.worldSize > 1)
        await this.#endWithin(Math.min(maxBlameMs, 1.5 * this.#options.heartbeatTimeoutMs));
      const value = { ...cause, message: cause.message.slice(0, maxCharacters) };
      if (this.#end === undefined) this.#link.send({ $case: 'abort', value });
      await this.#endWithin(rootCauseTimeoutMs);
      if (this.#isDiagnosing) await this.#endWithin(linkCheckMs.total + this.#options.heartbeatMs);
    }
    return this.#finish(own);
  }

  async #endWithin(timeoutMs: number): Promise<void> {
    const timer = new AbortController();
    const ended = this.#ended.promise.catch(() => {});
    await Promise.race([ended, sleep(timeoutMs, undefined, { signal: timer.signal }).catch(() => {})]);
    timer.abort();
  }

  #onMessage({ $case: kind, value }: CoordinatorMessage): void {
    this.#lastSeenMs = this.#options.clock();
    switch (kind) {
      case 'table':
        return this.#table.resolve(value.members);
      case 'constants':
        return this.#constants.resolve(value);
      case 'start':
        return this.#start.resolve(value);
      case 'prepareStop':
        return this.#link?.send({ $case: 'stopPrepared', value: { runningStep: this.#options.prepareStop() } });
      case 'stop':
        return this.#options.onStop(value);
      case 'validationDecision':
        return this.#options.onValidationDecision(value);
      case 'rowsStored':
        return this.#unstoredRows.shift()?.();
      case 'gather':
        return this.#gathers.get(value.channel)?.(value.values);
      case 'checkLinks':
        return void this.#checkLinks();
      case 'completed':
        return this.#completed.resolve();
      case 'abort':
        this.#finish(errorForRank(value, this.#options.hello.rank));
        return;
      case 'heartbeat':
        return value.losses.forEach((loss, at, { length }) => this.#options.onLoss(loss, value.step - length + 1 + at));
      case 'welcome':
      case 'rejection': // handled by dial()
    }
  }

  async #checkLinks(): Promise<void> {
    this.#isDiagnosing = true;
    const waitsInCollective = this.#options.waitsInCollective?.();
    const links = (await this.#options.checkLinks?.()) ?? { unreachable: [], downAdapters: [] };
    if (!this.#left) this.#link?.send({ $case: 'linkReport', value: { ...links, waitsInCollective } });
  }

  #tick(): void {
    const { clock, heartbeatMs, heartbeatTimeoutMs } = this.#options;
    const now = clock();
    const lateMs = now - this.#lastTickMs - heartbeatMs;
    this.#lastTickMs = now;
    if (lateMs > heartbeatTimeoutMs && this.#options.hello.rank !== 0) {
      const seconds = (lateMs / 1000).toFixed(1);
      this.#finish(
        new MembershipError('fenced', `this process did not run for ${seconds} s: the group has declared it lost`),
      );
      return;
    }
    if (lateMs > heartbeatTimeoutMs / 2) this.#lastSeenMs = now;
    if (now - this.#lastSeenMs > heartbeatTimeoutMs) {
      this.#finish(
        new MembershipError('peerLost', `rank 0 was silent for more than ${heartbeatTimeoutMs / 1000} s`, 0),
      );
      return;
    }
    this.#sendHeartbeat();
  }

  #sendHeartbeat(): void {
    const progress = { step: this.#step, losses: this.#losses, totals: this.#totals };
    this.#link?.send({ $case: 'heartbeat', value: { ...progress, startup: this.#options.startup?.() } });
    this.#losses = [];
  }

  /** Only the first call takes effect. */
  #finish(error: MembershipError): MembershipError {
    if (this.#end !== undefined || this.#left) return this.#end ?? error;
    this.#end = error;
    this.#leave();
    this.#ended.reject(error);
    this.#options.onEnd(error);
    return error;
  }

  #leave(): void {
    this.#left = true;
    this.#dialing.abort();
    clearInterval(this.#timer);
    this.#link?.close();
  }

  /** Settles like `promise`, but rejects as soon as the attempt is aborted. */
  orEnd<T>(promise: Promise<T>): Promise<T> {
    return Promise.race([promise, this.#ended.promise]);
  }
}

/** Whether to wait for another rank to report the root cause. After an all-reduce timeout, no report is expected. */
function mayLearnRootCause({ class: cause, blamedRank }: Abort): boolean {
  return blamedRank === undefined && cause !== 'allReduceTimeout';
}

/** Converts rank 0's abort message into the error for `rank`. If another rank is blamed, the class is `peerLost`. */
function errorForRank({ class: word, blamedRank, message }: Abort, rank: number): MembershipError {
  const cause = parseFailureClass(word);
  if (blamedRank === undefined) return new MembershipError(cause, message);
  if (blamedRank !== rank) {
    const text = cause === 'peerLost' ? message : `rank ${blamedRank} failed first (${cause}): ${message}`;
    return new MembershipError('peerLost', text, blamedRank, cause);
  }
  return cause === 'peerLost'
    ? new MembershipError('fenced', `the group has declared this rank lost: ${message}`, rank)
    : new MembershipError(cause, message, rank);
}
