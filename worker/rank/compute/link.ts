import { Worker } from 'node:worker_threads';
import type { TrainingState } from '../../checkpoint/state.ts';
import { sharedCollectiveState } from '../../communication/collective-state.ts';
import type { IdentifiedBuild } from '../../compile/summary.ts';
import type { ExecutableStore } from '../../engine/engine.ts';
import { textOf } from '../../errors/program-error.ts';
import type { HostTensor } from '../../graph/saved-model.ts';
import { answeringQuestions, type Questions } from '../../io/rank0.ts';
import { withLocation } from '../../program/error-location.ts';
import type { ValidationOutcome } from '../../program/validation/early-stopping.ts';
import type { ExtraCheckpoint } from '../../step/extra-checkpoint.ts';
import type { SnapshotBuffer } from '../../step/memory-snapshots.ts';
import { openStopGate, setLastStep } from '../../step/stop-gate.ts';
import { WorkerError } from '../termination.ts';
import type { ReadBaseRequest } from './base-weights.ts';
import type { Initialized, InitializeRequest } from './initialize.ts';
import {
  type Connected,
  type FromCompute,
  type GradientAllReduce,
  type JobToBuild,
  packMessage,
  type ToCompute,
  unpackMessage,
} from './messages.ts';
import { PassTimes } from './pass-times.ts';

export type Finished = Extract<FromCompute, { kind: 'finished' }>;

type Response = Extract<
  FromCompute,
  { kind: 'pretrained' | 'built' | 'connected' | 'initialized' | 'firstBatches' | 'done' | 'finished' }
>;

const noticeKinds = ['progress', 'phase', 'dataOpened', 'reserved', 'warning'] as const;
const isNotice = (message: FromCompute): message is Notice => noticeKinds.some((kind) => kind === message.kind);

/** A message that the compute thread may send at any time. */
export type Notice = Extract<FromCompute, { kind: (typeof noticeKinds)[number] }>;

/** A message that the compute thread sends only during training. */
export type StepEvent = Exclude<FromCompute, Response | Notice | { kind: 'failed' | 'storeRequest' }>;

export interface ComputeHandlers {
  /** Fetches what rank 0 shares, such as a tokenized dataset. Without an answer, the compute thread makes it itself. */
  answers?: Promise<Questions>;
  /** A cache of compiled executables. If omitted, the compute thread compiles every executable. */
  executables?: ExecutableStore;
  onNotice: (notice: Notice) => void;
  onFailure: (error: WorkerError) => void;
}

interface TrainingHandlers {
  onEvent: (event: StepEvent) => void;
  /**
   * Resolves once the main thread has finished reading checkpoint data. The compute thread may then overwrite that
   * data.
   */
  flush?: () => Promise<void> | undefined;
}

/** The main thread's handle to the compute thread. */
export class ComputeLink {
  readonly #thread: Worker;
  readonly #handlers: ComputeHandlers;
  readonly #awaited = new Map<string, (response: never) => void>();
  /** Set to 1 to cancel pending GPU collectives. See AllReduceWatchdog. */
  readonly #cancelled = new Int32Array(new SharedArrayBuffer(4));
  #over = false;
  #training: TrainingHandlers | undefined;
  readonly stopGate = openStopGate();
  readonly passes = new PassTimes();
  readonly collectiveState = sharedCollectiveState();
  /** Resolves during {@link build}, if the model starts from pretrained weights. */
  readonly pretrained = this.#next('pretrained');

  constructor(entry: URL, handlers: ComputeHandlers) {
    this.#handlers = handlers;
    this.#thread = answeringQuestions(handlers.answers ?? {}, () => new Worker(entry, { name: 'compute' }));
    this.#thread.on('message', (message: FromCompute) => this.#onMessage(unpackMessage(message)));
    this.#thread.on('error', (error) => this.#crashed(error));
    this.#thread.on('exit', (code) => this.#exited(code));
    process.once('exit', this.#cancel);
  }

  build(job: JobToBuild): Promise<IdentifiedBuild> {
    return this.#request({ kind: 'build', ...job, minTimeoutMs: this.passes.minTimeoutMs }, 'built');
  }

  /** Replaces the result of {@link build}. Call it before {@link connect}. */
  rebuildWithoutExpertKernels(problem: string): Promise<IdentifiedBuild> {
    return this.#request({ kind: 'rebuildWithoutExpertKernels', problem }, 'built');
  }

  /**
   * Connects this rank's GPU to its peers. All ranks must call it concurrently.
   * @param timeoutMs timeout for connecting and for every later collective, unless {@link passes} need longer
   */
  connect(uniqueId: Uint8Array, timeoutMs: number): Promise<Connected> {
    const { passes, collectiveState } = this;
    const watch = { cancelled: this.#cancelled, timeoutMs, minTimeoutMs: passes.minTimeoutMs, collectiveState };
    return this.#request({ kind: 'connect', uniqueId, watch }, 'connected');
  }

  /** Fills `request.state` with the initial training state, as of step 0. Calls must not overlap. */
  initialize(request: InitializeRequest): Promise<Initialized> {
    return this.#request({ kind: 'initialize', ...request }, 'initialized');
  }

  /** Overwrites `tensors` with rank 0's values, using a GPU broadcast. All ranks must call it concurrently. */
  async broadcast(tensors: readonly HostTensor[]): Promise<void> {
    await this.#request({ kind: 'broadcast', state: { tensors } }, 'done');
  }

  async readBase(request: ReadBaseRequest): Promise<void> {
    await this.#request({ kind: 'readBase', ...request }, 'done');
  }

  /** Copies base model weights to the device. The state passed to {@link train} must not contain these weights. */
  async uploadBase(tensors: readonly HostTensor[]): Promise<void> {
    await this.#request({ kind: 'uploadBase', state: { tensors } }, 'done');
  }

  async digestFirstBatches(): Promise<string[]> {
    return (await this.#request({ kind: 'digestFirstBatches' }, 'firstBatches')).digests;
  }

  /** Pins the memory that checkpoints are copied to. Call before {@link train}. */
  async pin(state: TrainingState): Promise<void> {
    await this.#request({ kind: 'pin', state }, 'done');
  }

  /** Enables in-memory snapshots. Call before {@link train}. */
  keepSnapshots({ tensors, step }: SnapshotBuffer): void {
    this.#post({ kind: 'keepSnapshots', state: { step: 0, tensors }, step });
  }

  /**
   * Trains from `state` until training ends or is stopped. `state` also serves as the checkpoint buffer: the compute
   * thread overwrites it at each checkpoint.
   */
  train(state: TrainingState, allReduce: GradientAllReduce, handlers: TrainingHandlers): Promise<Finished> {
    const finished = this.#request({ kind: 'start', state, allReduce, stopGate: this.stopGate }, 'finished');
    this.#training = handlers;
    void this.#release();
    return finished;
  }

  /** Plans one extra checkpoint. Any checkpoint that is taken ends the plan. */
  planExtraCheckpoint(next: ExtraCheckpoint): void {
    this.#post({ kind: 'extraCheckpoint', next });
  }

  /** Stops training after `afterStep` steps. May be called before training starts. */
  stop(afterStep: number): void {
    setLastStep(this.stopGate, afterStep);
    this.#post({ kind: 'stop' });
  }

  sendValidationDecision(decision: ValidationOutcome): void {
    this.#post({ kind: 'validationDecision', decision });
  }

  /** Answers a `rowResults` of the compute thread, which may then send the next one. */
  confirmRowsStored(): void {
    this.#post({ kind: 'rowsStored' });
  }

  /** Answers a `checkpointProposal` of the compute thread. `isAgreed` is true if all ranks are ready to checkpoint. */
  answerProposal(isAgreed: boolean): void {
    this.#post({ kind: 'checkpointDecision', isAgreed });
  }

  async close(): Promise<void> {
    this.#over = true;
    this.#cancel();
    await this.#thread.terminate();
  }

  /** Cancels pending GPU collectives. A pending collective would keep the thread and the process from exiting. */
  readonly #cancel = (): void => {
    Atomics.store(this.#cancelled, 0, 1);
  };

  /** Answers the compute thread's request to the executable store. Without a store, every `get` misses. */
  async #serveStore({ id, body: { key, executable } }: Extract<FromCompute, { kind: 'storeRequest' }>): Promise<void> {
    const store = this.#handlers.executables;
    if (executable !== undefined) await store?.put(key, executable);
    this.#post({ kind: 'storeResponse', id, body: executable === undefined ? await store?.get(key) : undefined });
  }

  #post(message: ToCompute): void {
    this.#thread.postMessage(packMessage(message));
  }

  #request<Kind extends Response['kind']>(message: ToCompute, kind: Kind): Promise<Extract<Response, { kind: Kind }>> {
    this.#post(message);
    return this.#next(kind);
  }

  #next<Kind extends Response['kind']>(kind: Kind): Promise<Extract<Response, { kind: Kind }>> {
    return new Promise((resolve) => this.#awaited.set(kind, resolve));
  }

  #onMessage(message: FromCompute): void {
    const resolve = this.#awaited.get(message.kind);
    if (resolve !== undefined) return resolve(message as never);
    if (message.kind === 'failed') return this.#fail(new WorkerError(message));
    if (message.kind === 'storeRequest') return void this.#serveStore(message);
    if (isNotice(message)) return this.#handlers.onNotice(message);
    if (message.kind === 'microBatch') this.passes.passEnded(message.seconds);
    if (message.kind === 'step') this.passes.stepEnded(message.seconds);
    this.#training?.onEvent(message as StepEvent);
    if (message.kind === 'checkpoint' || message.kind === 'best') void this.#release();
  }

  async #release(): Promise<void> {
    await this.#training?.flush?.();
    this.#post({ kind: 'release' });
  }

  #crashed(cause: unknown): void {
    const error = cause instanceof Error ? (cause as NodeJS.ErrnoException) : undefined;
    if (error?.code === 'ERR_WORKER_OUT_OF_MEMORY') {
      const message = `the compute thread ran out of memory: ${error.message}`;
      this.#fail(new WorkerError({ class: 'outOfMemory', reason: 'HeapOutOfMemory', message }, { cause }));
      return;
    }
    const placed = withLocation(textOf(cause), cause);
    // If the error was not thrown in the user's program, it may be a bug in Hayate, so keep the stack trace.
    const thrown = placed === textOf(cause) ? (error?.stack ?? placed) : placed;
    const message = `the training program threw ${thrown} as an uncaught exception, e.g. in a timer or a promise`;
    this.#fail(new WorkerError({ class: 'program', reason: 'Uncaught', message }, { cause }));
  }

  #exited(code: number): void {
    process.off('exit', this.#cancel);
    const message = `the training program exited the compute thread with code ${code}; it must not call process.exit`;
    this.#fail(new WorkerError({ class: 'program', reason: 'Exited', message }));
  }

  #fail(error: WorkerError): void {
    if (this.#over) return;
    this.#over = true;
    this.#handlers.onFailure(error);
  }
}
