import type { TrainingState } from '../checkpoint/state.ts';
import { withoutSlots } from '../checkpoint/state-buffer.ts';
import { shardOf } from '../communication/collective/sharded.ts';
import { shardingOf } from '../communication/schedule/sharding.ts';
import { peakBytes } from '../compile/budget/peak.ts';
import { feedSpecs } from '../data/batch.ts';
import type { PreparedBatch } from '../data/queue.ts';
import type { RecordedStep } from '../timeline/recorded-step.ts';
import { Recordings } from '../timeline/recordings.ts';
import { afterStep } from './after-step.ts';
import { Consolidator } from './consolidator.ts';
import { Constraints } from './constraints.ts';
import { DataStallDetector } from './data-stall.ts';
import { Deviations } from './deviations.ts';
import { EagerShards } from './eager-shards.ts';
import { LossScales } from './loss-scales.ts';
import { MemorySnapshots } from './memory-snapshots.ts';
import type { Finished, RunRequest } from './messages.ts';
import { StepReader } from './readers.ts';
import type { Reading, StepContext } from './step-context.ts';
import { type InFlightStep, StepReporter } from './step-reporter.ts';
import { StepSkipper } from './step-skipper.ts';
import { tracedStep, traceReuse } from './trace-reuse.ts';
import { trainStep } from './train-step.ts';
import { openLedger, Weights } from './weights.ts';

/**
 * Owns the weights of one rank and the state that spans steps. Steps overlap in two ways: the optimizer update of step
 * N runs during the forward pass of step N + 1, and a GPU receives step N + 1 before the host reads the loss of step N.
 * The pipeline is drained before validation, before a checkpoint or an in-memory snapshot, and at the end.
 */
export class Trainer {
  readonly weights: Weights;
  readonly context: StepContext;
  readonly #request: RunRequest;
  readonly #batches: AsyncIterator<PreparedBatch>;
  readonly #lossScales: LossScales | undefined;
  readonly #losses: StepReader;
  readonly #constraints: Constraints;
  readonly #skipper: StepSkipper | undefined;
  readonly #consolidator: Consolidator | undefined;
  readonly #reporter: StepReporter;
  readonly #recordings: Recordings | undefined;
  readonly #dataStalls = new DataStallDetector();
  readonly #memorySnapshots: MemorySnapshots | undefined;
  /** How long the last step waited for its all-reduce, if it drained the pipeline. */
  #drainMs: number | undefined;
  #completedSteps: number;
  /** Time that the current step has waited for the data loader. */
  #dataMs = 0;
  /** The gradients of the last step have not been applied yet. */
  #hasPendingUpdate = false;
  /** When the first step after the last checkpoint began. A slow snapshot must not use up the next interval. */
  #intervalStartMs: number | undefined;
  #hasSkippedCheckpoint = false;
  /** The step whose loss has not been read from the device yet. */
  #inFlight: InFlightStep | undefined;
  /** The step of the last snapshot. */
  #snapshotStep: number | undefined;
  #stop: Pick<Finished, 'stopped' | 'stoppedEarly'> | undefined;

  constructor(request: RunRequest) {
    const { training, reducer, state, rank, worldSize, ranksPerHost = 1, steps, clock, post } = request;
    const { graph } = training;
    const { engine, seed, batchSize } = training.request;
    engine.compiler?.reserve(peakBytes(training));
    const sharding = shardingOf(training.buckets);
    const owned = sharding && { index: shardOf(rank, { worldSize, ranksPerHost }), count: worldSize };
    const weights = new Weights(engine, graph.variables, training.optimizer, worldSize, state, steps, owned);
    const ledger = openLedger(engine, graph, weights);
    this.#request = request;
    this.#completedSteps = state.step;
    this.weights = weights;
    this.#losses = new StepReader(engine);
    this.#skipper = training.skipVote && new StepSkipper(request, weights, training.skipVote.id);
    const optimizer = this.#skipper?.optimizer ?? weights;
    const shards = sharding && !engine.compiler ? new EagerShards(training, sharding, weights, reducer) : undefined;
    this.#consolidator = sharding && new Consolidator(request, sharding, shards);
    const context = { graph, engine, reducer, ledger, optimizer, shards, reader: this.#losses.read, seed, rank };
    this.#constraints = new Constraints(training, weights, context);
    this.context = { ...context, constrain: (variable, step) => this.#constraints.apply(variable, step) };
    const deviations = new Deviations(graph, peakBytes(training), ledger);
    this.#reporter = new StepReporter({ training, reducer, weights, deviations, clock, post });
    this.#recordings = openRecordings(request);
    const shard = { rank, worldSize, batchSize, seed, startStep: state.step, startSample: state.samples ?? 0, steps };
    this.#batches = training.data.training(feedSpecs(graph), shard);
    this.#lossScales = training.counts && new LossScales(training.counts, request, this, () => this.#load());
    this.#memorySnapshots = request.snapshotBuffer && new MemorySnapshots(request.snapshotBuffer, clock);
    engine.resetPeak();
  }

  get completedSteps(): number {
    return this.#completedSteps;
  }

  shouldContinue(): boolean {
    return this.#completedSteps < this.#request.steps && this.#stop === undefined;
  }

  /** Ends the loop: by early stopping if a reason is given, otherwise because a stop was requested. */
  stop(earlyStoppingReason?: string): void {
    this.#stop = { stopped: earlyStoppingReason === undefined, stoppedEarly: earlyStoppingReason };
  }

  /** Trains on the next batch. Drains the pipeline if validation or a checkpoint is due, and returns which. */
  async step(isValidationDue?: (step: number) => boolean): Promise<{ validation: boolean; checkpoint: boolean }> {
    const { training, steps, checkpointEverySteps, stopAfter } = this.#request;
    const { gradientAccumulationSteps = 1 } = training.optimizer;
    const step = this.#completedSteps + 1;
    const isCheckpointTime = this.#checkpointTimer();
    const accumulates = step % gradientAccumulationSteps !== 0 && step < steps;

    const { feeds, ...timing } = await this.#nextBatch();
    const current = { step, accumulates, ...timing, ...this.#forwardBackward(feeds, accumulates) };
    this.#completedSteps = step;
    this.#reportInFlight();
    this.#inFlight = current;

    const isValidationStep = isValidationDue?.(step) === true;
    const position = { step, steps, accumulates, gradientAccumulationSteps, checkpointEverySteps, isValidationStep };
    const { shouldStop, shouldValidate, shouldCheckpoint, shouldDrain } = afterStep({
      ...position,
      isCheckpointTime: !accumulates && this.#agreeOnCheckpoint(isCheckpointTime()),
      isSnapshotTime: this.#memorySnapshots?.isDue === true,
      stopAfter: stopAfter(),
    });
    if (shouldCheckpoint) {
      this.#intervalStartMs = undefined;
      this.#hasSkippedCheckpoint = false;
      this.#consolidator?.cancelVote();
    }
    if (shouldStop) this.stop();
    this.#recordings?.ended(step, shouldDrain || accumulates);
    const exposedBefore = current.exposedSeconds;
    if (this.#skipper !== undefined) {
      current.exposedSeconds += this.#skipper.endStep(this.context, step, accumulates, current.loss as Reading);
    } else if (shouldDrain) {
      current.exposedSeconds += trainStep(training.plan.drain, this.context, [], step).exposedSeconds;
    }
    this.#drainMs = shouldDrain ? 1000 * (current.exposedSeconds - exposedBefore) : undefined;
    this.#hasPendingUpdate = !shouldDrain && !accumulates && this.#skipper === undefined;
    const { transfers } = this.context.engine;
    if (shouldDrain || (transfers?.arrived(current.loss?.transfer ?? 0) ?? true)) this.#reportInFlight();
    if (shouldCheckpoint || step === steps) this.#consolidate();
    return { validation: shouldValidate && !shouldStop, checkpoint: shouldCheckpoint };
  }

  /** False while the checkpoint writer reads an earlier step from the state buffer. */
  canSnapshot(): boolean {
    return this.#request.snapshotLock?.isHeld !== true || this.#snapshotStep === this.#completedSteps;
  }

  /** Makes a checkpoint due after the first update at which {@link canSnapshot} holds. */
  postponeCheckpoint(): void {
    this.#hasSkippedCheckpoint = true;
  }

  /**
   * Copies weights and optimizer state to the host. Requires a drained pipeline and {@link canSnapshot}. The slots of a
   * sharded optimizer are current only if a checkpoint is due, or at the end.
   */
  snapshot(): TrainingState {
    const { snapshotLock } = this.#request;
    const state = { ...this.#position(), tensors: this.#copyToHost() };
    // Checked after the copy: an all-reduce that fails during it leaves invalid weights.
    this.context.reducer.check();
    if (snapshotLock === undefined || !this.shouldContinue()) this.weights.diagnose(this.#completedSteps - 1, state);
    return state;
  }

  /** Takes an in-memory snapshot if one is due, or if the group stops because a pod is terminating. */
  snapshotToMemory(): void {
    const snapshots = this.#memorySnapshots;
    if (snapshots === undefined || this.#drainMs === undefined) return;
    if (this.shouldContinue() ? !snapshots.isDue : this.#stop?.stopped !== true) return;
    const costMs = snapshots.take(this.#completedSteps, this.#drainMs, (targets) => {
      this.weights.save(this.#completedSteps, targets);
      this.context.reducer.check();
    });
    this.#request.post({ kind: 'memorySnapshot', position: this.#position(), pauseSeconds: costMs / 1000 });
  }

  #position(): Pick<TrainingState, 'step' | 'samples' | 'skippedSteps'> {
    const { state: start, worldSize, training } = this.#request;
    const samples = (start.samples ?? 0) + (this.#completedSteps - start.step) * worldSize * training.request.batchSize;
    const { skippedSteps } = this.weights;
    return { step: this.#completedSteps, samples, ...(skippedSteps > 0 && { skippedSteps }) };
  }

  #copyToHost(): TrainingState['tensors'] {
    const { state, rank, snapshotLock } = this.#request;
    if (snapshotLock === undefined)
      return this.weights.save(this.#completedSteps, undefined, this.#consolidator?.slots).tensors;
    // Other ranks only compare their final weights.
    const tensors = rank === 0 ? state.tensors : withoutSlots(state.tensors);
    if (this.#snapshotStep !== this.#completedSteps)
      this.weights.save(this.#completedSteps, tensors, this.#consolidator?.slots);
    this.#snapshotStep = this.#completedSteps;
    return tensors;
  }

  /** Takes the final snapshot and frees device memory. */
  async finish(): Promise<Finished> {
    const { graph, engine, ledger } = this.context;
    this.#lossScales?.close();
    this.#consolidator?.cancelVote();
    this.#consolidate();
    await this.#batches.return?.();
    const measuredPeakBytes = engine.peakBytes();
    await this.#request.snapshotLock?.released();
    const state = this.snapshot();
    for (const { value } of graph.constants) ledger.release(value);
    for (const { value, kind } of graph.residents ?? []) if (kind !== 'slot') ledger.release(value);
    this.#constraints.free();
    this.weights.free();
    return { kind: 'finished', state, loss: this.#reporter.loss, stopped: false, ...this.#stop, measuredPeakBytes };
  }

  #consolidate(): void {
    // The snapshot of a best model may hold this step's weights with older slots.
    if (this.#consolidator?.consolidate(this.context, this.#completedSteps)) this.#snapshotStep = undefined;
  }

  /** Starts the interval of checkpoint.everySeconds unless it is running. The result tells whether it has passed. */
  #checkpointTimer(): () => boolean {
    const { rank, clock, checkpointEverySeconds } = this.#request;
    if (rank !== 0 || checkpointEverySeconds === undefined) return () => false;
    this.#intervalStartMs ??= clock();
    const dueMs = this.#intervalStartMs + 1000 * checkpointEverySeconds;
    return () => clock() >= dueMs;
  }

  #agreeOnCheckpoint(isIntervalOver: boolean): boolean {
    const isWanted = isIntervalOver || (this.#hasSkippedCheckpoint && this.canSnapshot());
    return this.#consolidator?.agreeOnCheckpoint(isWanted) ?? isWanted;
  }

  async #nextBatch() {
    const { clock, post } = this.#request;
    const startedMs = clock();
    this.#dataMs = 0;
    const feeds = await (this.#lossScales?.next() ?? this.#load());
    const warning = this.#dataStalls.ready(startedMs, startedMs + this.#dataMs);
    if (warning !== undefined) post({ kind: 'warning', message: warning });
    return { feeds, startedMs, dataSeconds: this.#dataMs / 1000 };
  }

  async #load(): Promise<PreparedBatch['feeds']> {
    const { clock } = this.#request;
    const startedMs = clock();
    const { feeds } = (await this.#batches.next()).value as PreparedBatch;
    this.#dataMs += clock() - startedMs;
    return feeds;
  }

  #forwardBackward(feeds: PreparedBatch['feeds'], accumulates: boolean) {
    const { training, state } = this.#request;
    const step = this.#completedSteps;
    const variants = accumulates ? (training.plan.accumulating ?? training.plan) : training.plan;
    const schedule = this.#hasPendingUpdate ? variants.steady : variants.first;
    const measureReuse = step === state.step + tracedStep ? traceReuse(this.context, schedule) : undefined;
    const recorder = this.#recordings?.recorderOf(step + 1);
    const { exposedSeconds, read } = trainStep(schedule, this.context, feeds, step, recorder);
    const reuse = measureReuse?.();
    this.#losses.next();
    return { exposedSeconds, loss: read[0], reuse };
  }

  #reportInFlight(): void {
    if (this.#inFlight === undefined) return;
    this.#reporter.end(this.#inFlight, this.#hasPendingUpdate);
    this.#inFlight = undefined;
  }
}

/** Rank 0 records timelines of some steps, if they overlap with an all-reduce. */
function openRecordings({ training, reducer, state, rank, worldSize, post }: RunRequest): Recordings | undefined {
  if (rank > 0 || worldSize === 1 || training.skipVote !== undefined || shardingOf(training.buckets)) return undefined;
  const options = {
    graph: training.graph,
    bucketLayers: training.buckets.map(({ layer }) => layer),
    transferOf: (bucket: number) => reducer.transferOf(bucket),
    onRecorded: (recorded: RecordedStep) => post({ kind: 'recorded', recorded }),
    clock: reducer.clock,
  };
  return new Recordings(options, state.step);
}
