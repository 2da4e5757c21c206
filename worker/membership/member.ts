import { setTimeout as sleep } from 'node:timers/promises';
import type { FailureClass } from '@hayate/crds/exit-codes.ts';
import type { LinkConstants } from '../communication/types.ts';
import type { CoordinatorMessage } from './channel.ts';
import { type Dialled, dial, type Link, type OpenLink } from './dial.ts';
import type {
  Abort,
  Done,
  Hello,
  Introduction,
  Measured,
  Ready,
  Start,
  Stop,
  ValidationDecision,
} from './generated/control.ts';
import { failureOf } from './quorum.ts';

/** The attempt is over for this rank, which ends with the class `code`. */
export class MembershipError extends Error {
  override readonly name = 'MembershipError';
  readonly code: FailureClass;
  readonly retryable = true;
  readonly blamedRank: number | undefined;
  constructor(code: FailureClass, message: string, blamedRank?: number) {
    super(message);
    this.code = code;
    this.blamedRank = blamedRank;
  }
}

export interface MemberOptions {
  hello: Hello;
  reach: (signal: AbortSignal) => Promise<OpenLink>;
  /** Where rank 0 is expected, for error messages. */
  rank0: string;
  startupMs: number;
  olderAttemptMs: number;
  retryMs: number;
  patienceMs: number;
  onSlow: (obstacle: string) => void;
  heartbeatMs: number;
  deadMs: number;
  clock: () => number;
  /**
   * Called with the mean loss over all ranks in a recent step. That of the last step comes before {@link Member.done}
   * returns.
   */
  onLoss: (loss: number) => void;
  onStop: (stop: Stop) => void;
  /** Called when all ranks have sent what they have {@link Member.measured}. */
  onValidationDecision: (judged: ValidationDecision) => void;
  /** Called once, if the attempt ends before its time. Every pending and later call throws the same error. */
  onEnd: (error: MembershipError) => void;
}

/** Longest message about a failure, in characters. The connection breaks if a message is too large. */
const maxCharacters = 2048;

/**
 * One rank's part in its group, from the first message to the last. Call the methods in the order in which they stand
 * here.
 */
export class Member {
  readonly #options: MemberOptions;
  readonly #table = Promise.withResolvers<readonly Introduction[]>();
  readonly #constants = Promise.withResolvers<LinkConstants>();
  readonly #start = Promise.withResolvers<Start>();
  readonly #dismissed = Promise.withResolvers<void>();
  readonly #ended = Promise.withResolvers<never>();
  #end: MembershipError | undefined;
  #link: Link | undefined;
  #timer: NodeJS.Timeout | undefined;
  #heardMs = 0;
  #tickedMs = 0;
  #left = false;
  #step = 0;
  /** Losses that rank 0 does not know yet. */
  #losses: number[] = [];

  constructor(options: MemberOptions) {
    this.#options = options;
    this.#ended.promise.catch(() => {});
  }

  /** Resolves when rank 0 has accepted this rank. Others may still be missing. */
  async join(): Promise<void> {
    const { startupMs, rank0, clock } = this.#options;
    const owner = {
      onMessage: (message: CoordinatorMessage) => this.#onMessage(message),
      onClosed: (reason: string) => this.#finish(new MembershipError('peerLost', `lost rank 0: ${reason}`, 0)),
    };
    let answer: Dialled;
    try {
      answer = await Promise.race([dial(this.#options, owner, AbortSignal.timeout(startupMs)), this.#ended.promise]);
    } catch (cause) {
      if (cause instanceof MembershipError) throw cause;
      const obstacle = cause instanceof Error ? cause.message : String(cause);
      const message = `rank 0 at ${rank0} did not answer within ${startupMs / 1000} s (limits.startupSeconds): ${obstacle}`;
      throw this.#finish(new MembershipError('peerLost', message, 0));
    }
    if (answer.kind === 'refused') {
      const { refusal } = answer;
      throw this.#finish(new MembershipError(failureOf(refusal.class), `refused by rank 0: ${refusal.reason}`));
    }
    this.#link = answer.link;
    this.#heardMs = clock();
    this.#tickedMs = clock();
    this.#timer = setInterval(() => this.#tick(), this.#options.heartbeatMs);
  }

  /**
   * Says what this rank computes on and how it can be reached. Resolves to the same of all ranks, if they fit each
   * other.
   */
  async introduce(value: Introduction): Promise<readonly Introduction[]> {
    this.#link?.send({ $case: 'introduction', value });
    return await this.#orEnd(this.#table.promise);
  }

  /** Sends what this rank has measured. Resolves to the constants that all ranks use. */
  async agree(value: LinkConstants): Promise<LinkConstants> {
    this.#link?.send({ $case: 'constants', value });
    return await this.#orEnd(this.#constants.promise);
  }

  /** Says what this rank would run. Resolves when all ranks would run the same. */
  async ready(value: Ready): Promise<Start> {
    this.#link?.send({ $case: 'ready', value });
    const start = await this.#orEnd(this.#start.promise);
    this.#step = start.step;
    return start;
  }

  /** Rank 0's state in the checkpoint format. */
  async fetchState(maxBytes: number): Promise<Uint8Array> {
    if (this.#link === undefined) throw new Error('fetchState before join');
    return await this.#orEnd(this.#link.fetchState(this.#options.hello, maxBytes));
  }

  /** This rank has done `step` steps, with its own `loss` in the last of them. The next heartbeat tells the group. */
  stepped(step: number, loss: number): void {
    this.#step = step;
    this.#losses.push(loss);
  }

  /** Sends what this rank has measured on its validation samples. The answer is `onValidationDecision`. */
  measured(value: Measured): void {
    this.#link?.send({ $case: 'measured', value });
  }

  /**
   * Asks the whole group to end after a common step. The answer is `onStop`. Returns false before this rank has joined.
   */
  requestStop(): boolean {
    this.#link?.send({ $case: 'stopRequest', value: {} });
    return this.#link !== undefined;
  }

  /** Waits until every rank has finished. If this rank left earlier, the others would take it for lost. */
  async done(value: Done): Promise<void> {
    this.#beat();
    this.#link?.send({ $case: 'done', value });
    await this.#orEnd(this.#dismissed.promise);
    this.#leave();
  }

  /**
   * Tells the group why this rank cannot go on. Waits up to `verdictMs` for the group's verdict, since another rank may
   * have failed first. If this rank does not know who is to blame, it first gives the others time to find out.
   */
  async abort(cause: Abort, verdictMs: number): Promise<MembershipError> {
    const isOwn = cause.blamedRank === this.#options.hello.rank;
    const own = isOwn
      ? new MembershipError(failureOf(cause.class), cause.message, cause.blamedRank)
      : verdict(cause, -1);
    if (this.#link !== undefined) {
      if (mayBeFollowed(cause) && this.#options.hello.worldSize > 1) await this.#endWithin(1.5 * this.#options.deadMs);
      const value = { ...cause, message: cause.message.slice(0, maxCharacters) };
      if (this.#end === undefined) this.#link.send({ $case: 'abort', value });
      await this.#endWithin(verdictMs);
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
    this.#heardMs = this.#options.clock();
    switch (kind) {
      case 'table':
        return this.#table.resolve(value.members);
      case 'constants':
        return this.#constants.resolve(value);
      case 'start':
        return this.#start.resolve(value);
      case 'stop':
        return this.#options.onStop(value);
      case 'judged':
        return this.#options.onValidationDecision(value);
      case 'dismissed':
        return this.#dismissed.resolve();
      case 'abort':
        this.#finish(verdict(value, this.#options.hello.rank));
        return;
      case 'pulse':
        if (value.loss !== undefined) this.#options.onLoss(value.loss);
        return;
      case 'welcome':
      case 'refusal': // dial has taken these
    }
  }

  #tick(): void {
    const { clock, heartbeatMs, deadMs } = this.#options;
    const now = clock();
    const lateMs = now - this.#tickedMs - heartbeatMs;
    this.#tickedMs = now;
    if (lateMs > deadMs && this.#options.hello.rank !== 0) {
      const seconds = (lateMs / 1000).toFixed(1);
      this.#finish(
        new MembershipError('fenced', `this process did not run for ${seconds} s: the group has gone on without it`),
      );
      return;
    }
    if (lateMs > deadMs / 2) this.#heardMs = now;
    if (now - this.#heardMs > deadMs) {
      this.#finish(new MembershipError('peerLost', `rank 0 was silent for more than ${deadMs / 1000} s`, 0));
      return;
    }
    this.#beat();
  }

  #beat(): void {
    this.#link?.send({ $case: 'heartbeat', value: { step: this.#step, losses: this.#losses } });
    this.#losses = [];
  }

  /** Only the first end counts. */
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
    clearInterval(this.#timer);
    this.#link?.close();
  }

  #orEnd<T>(promise: Promise<T>): Promise<T> {
    return Promise.race([promise, this.#ended.promise]);
  }
}

/** Whether another rank may still say that it is to blame. After a timeout there is nothing more to wait for. */
function mayBeFollowed({ class: cause, blamedRank }: Abort): boolean {
  return blamedRank === undefined && cause !== 'allReduceTimeout';
}

/** What the abort of the group means for one rank: its own failure, or that another rank has failed first. */
function verdict({ class: word, blamedRank, message }: Abort, rank: number): MembershipError {
  const cause = failureOf(word);
  if (blamedRank === undefined) return new MembershipError(cause, message);
  if (blamedRank !== rank) {
    const text = cause === 'peerLost' ? message : `rank ${blamedRank} failed first (${cause}): ${message}`;
    return new MembershipError('peerLost', text, blamedRank);
  }
  return cause === 'peerLost'
    ? new MembershipError('fenced', `the group has gone on without this rank: ${message}`, rank)
    : new MembershipError(cause, message, rank);
}
