import { type Counters, countersOf, type TrainingState } from '../checkpoint/state.ts';
import { takeShards } from '../checkpoint/state-buffer.ts';
import { type RecordedStep, recordedBuckets } from '../communication/timeline/recorded-step.ts';
import { peakBytes } from '../compile/budget/peak.ts';
import { globalBatchSizeOf } from '../compile/build.ts';
import { stateLayout } from '../compile/initial-state.ts';
import { feedSpecs } from '../data/batch.ts';
import type { PreparedBatch } from '../data/queue.ts';
import { streamCount } from '../data/shards/order.ts';
import type { DataShard, StepRange } from '../data/source.ts';
import { type AfterStep, type AfterStepInputs, afterStep } from './after-step.ts';
import { Constraints } from './constraints.ts';
import { DataStallDetector } from './data-stall.ts';
import { Deviations } from './deviations.ts';
import { LossScales, type ScaledBatch } from './loss-scales.ts';
import type { Finished, RunRequest } from './messages.ts';
import { StepReader } from './readers.ts';
import { Recordings } from './recordings.ts';
import type { Reading, StepContext } from './step-context.ts';
import { type InFlightStep, StepReporter } from './step-reporter.ts';
import { StepSkipper } from './step-skipper.ts';
import { trainStep } from './train-step.ts';
import { openLedger, Weights } from './weights.ts';

/** Tells whether validation, a checkpoint or a snapshot is due. It is called once per step, after the backward pass. */
type DueAfter = (
  step: number,
  accumulates: boolean,
) => Pick<AfterStepInputs, 'isValidationStep' | 'isCheckpointTime' | 'isSnapshotTime'>;

/**
 * Runs the training steps of one rank and owns its weights. Steps are pipelined in two ways. The optimizer update of
 * step N runs during the forward pass of step N + 1. A GPU also receives step N + 1 before the host reads the loss of
 * step N. The pipeline is drained before validation, before a checkpoint or an in-memory snapshot, and at the end.
 */
export class Trainer {
  readonly weights: Weights;
  /** The tensors of the initial state that this rank holds. */
  readonly held: TrainingState;
  readonly context: StepContext;
  /** How long the last step waited for its all-reduce. Set only if that step applied its update immediately. */
  drainMs: number | undefined;
  readonly #request: RunRequest;
  readonly #stepContext: StepContext;
  readonly #batches: AsyncIterator<PreparedBatch>;
  readonly #shard: DataShard & StepRange & { globalBatchSize: number };
  /** If batches are padded, this mask is 1 for real samples and 0 for padding. It is an extra input of each step. */
  readonly #sampleMask: Float32Array | undefined;
  readonly #lossScales: LossScales | undefined;
  readonly #losses: StepReader;
  readonly #constraints: Constraints;
  readonly #skipper: StepSkipper | undefined;
  readonly #reporter: StepReporter;
  readonly #recordings: Recordings | undefined;
  readonly #dataStalls = new DataStallDetector();
  #completedSteps: number;
  #dataMs = 0;
  /** The gradients of the last step have not been applied yet. */
  #hasPendingUpdate = false;
  /** The step whose loss has not been read from the device yet. */
  #inFlight: InFlightStep | undefined;
  #stop: Pick<Finished, 'stopped' | 'stoppedEarly'> | undefined;

  constructor(request: RunRequest) {
    const { training, reducer, state, rank, worldSize, steps, clock, post } = request;
    const { graph } = training;
    const { engine, seed } = training.request;
    const held = takeShards(state, stateLayout(training, { rank }));
    const weights = new Weights(engine, graph.variables, training.optimizer, worldSize, held, steps);
    const ledger = openLedger(engine, graph, weights, request);
    this.#request = request;
    this.#completedSteps = state.step;
    this.weights = weights;
    this.held = held;
    this.#losses = new StepReader(engine);
    this.#skipper = training.skipVote && new StepSkipper(request, weights, training.skipVote.id);
    const optimizer = this.#skipper?.optimizer ?? weights;
    const context = { graph, engine, reducer, ledger, optimizer, reader: this.#losses.read, seed, rank };
    this.#constraints = new Constraints(training, weights, context);
    this.context = {
      ...context,
      constrain: (variable, step) => this.#constraints.apply(variable, step),
      afterEvent: () => this.#pollInFlight(),
    };
    this.#stepContext = { ...this.context, timesWaits: true };
    const deviations = new Deviations(graph, peakBytes(training), ledger);
    this.#reporter = new StepReporter({ training, reducer, weights, deviations, clock, post });
    this.#recordings = openRecordings(request);
    this.#shard = shardOf(request);
    this.#sampleMask = training.request.paddingSamples ? sampleMaskOf(this.#shard) : undefined;
    this.#batches = training.data.training(feedSpecs(graph), this.#shard);
    this.#lossScales = training.counts && new LossScales(training.counts, request, this, () => this.#load());
    if (training.plan.prologue) trainStep(training.plan.prologue, this.context, [], state.step);
    engine.resetPeak();
  }

  get completedSteps(): number {
    return this.#completedSteps;
  }

  get wasStopped(): boolean {
    return this.#stop?.stopped === true;
  }

  shouldContinue(): boolean {
    return this.#completedSteps < this.#request.steps && this.#stop === undefined;
  }

  /**
   * Ends the training loop. If `earlyStoppingReason` is given, the result reports early stopping. Otherwise the result
   * reports that a stop was requested.
   */
  stop(earlyStoppingReason?: string): void {
    this.#stop = { stopped: earlyStoppingReason === undefined, stoppedEarly: earlyStoppingReason };
  }

  /**
   * Trains on the next batch, and returns the tasks that are due, such as a checkpoint. The optimizer update normally
   * runs during the next step. If a task needs the updated weights, the update runs before this method returns.
   */
  async step(dueAfter: DueAfter): Promise<AfterStep> {
    const { training, steps, checkpointEverySteps, stopAfter } = this.#request;
    const { gradientAccumulationSteps = 1 } = training.optimizer;
    const step = this.#completedSteps + 1;
    const accumulates = step < this.weights.schedule.windowEnd(step - 1);

    this.#pollInFlight();
    const { feeds, ...timing } = await this.#nextBatch();
    const current = { step, accumulates, ...timing, ...this.#forwardBackward(feeds, accumulates) };
    this.#completedSteps = step;
    this.#reportInFlight();

    const position = { step, steps, accumulates, gradientAccumulationSteps, checkpointEverySteps };
    const due = afterStep({ ...position, ...dueAfter(step, accumulates), stopAfter: stopAfter() });
    const { shouldStop, shouldDrain } = due;
    if (shouldStop) this.stop();
    this.#recordings?.ended(step, shouldDrain || accumulates);
    const exposedBefore = current.exposedSeconds;
    if (this.#skipper !== undefined) {
      current.exposedSeconds += this.#skipper.endStep(this.#stepContext, step, accumulates, current.loss as Reading);
    } else if (shouldDrain) {
      current.exposedSeconds += trainStep(training.plan.drain, this.#stepContext, [], step).exposedSeconds;
    }
    this.drainMs = shouldDrain ? 1000 * (current.exposedSeconds - exposedBefore) : undefined;
    this.#hasPendingUpdate = !shouldDrain && !accumulates && this.#skipper === undefined;
    this.#inFlight = current;
    this.#pollInFlight();
    if (shouldDrain || this.#inFlight.endedMs !== undefined) this.#reportInFlight();
    return due;
  }

  position(): Counters {
    const { state: start } = this.#request;
    const { startSample, globalBatchSize, dataStreams } = this.#shard;
    const samples = startSample + (this.#completedSteps - start.step) * globalBatchSize;
    const { skippedSteps, schedule } = this.weights;
    const step = this.#completedSteps;
    const updates = schedule.updatesAfter(this.#completedSteps);
    return {
      ...countersOf(start),
      step,
      samples,
      updates,
      ...(dataStreams && { dataStreams }),
      ...(skippedSteps > 0 && { skippedSteps }),
    };
  }

  /** Calls `finalState` to copy the state to the host, and then frees the device memory. */
  async finish(finalState: () => Promise<TrainingState>): Promise<Finished> {
    const { graph, engine, ledger } = this.context;
    this.#lossScales?.close();
    await this.#batches.return?.();
    const state = await finalState();
    const measuredPeakBytes = engine.peakBytes();
    for (const { value } of graph.constants) ledger.release(value);
    for (const { value, kind } of graph.residents ?? []) if (kind !== 'slot') ledger.release(value);
    this.#constraints.free();
    this.weights.free();
    return { kind: 'finished', state, loss: this.#reporter.loss, stopped: false, ...this.#stop, measuredPeakBytes };
  }

  async #nextBatch() {
    const { clock, post } = this.#request;
    const startedMs = clock();
    this.#dataMs = 0;
    const batch: ScaledBatch = (await this.#lossScales?.next()) ?? { feeds: await this.#load() };
    const warning = this.#dataStalls.ready(startedMs, startedMs + this.#dataMs);
    if (warning !== undefined) post({ kind: 'warning', message: warning });
    return { ...batch, startedMs, dataSeconds: this.#dataMs / 1000 };
  }

  async #load(): Promise<PreparedBatch['feeds']> {
    const { clock } = this.#request;
    const startedMs = clock();
    const { feeds } = (await this.#batches.next()).value as PreparedBatch;
    this.#dataMs += clock() - startedMs;
    return this.#sampleMask === undefined ? feeds : [...feeds, this.#sampleMask];
  }

  #forwardBackward(feeds: PreparedBatch['feeds'], accumulates: boolean) {
    const { training } = this.#request;
    const step = this.#completedSteps;
    const variants = accumulates ? (training.plan.accumulating ?? training.plan) : training.plan;
    const schedule = this.#hasPendingUpdate ? variants.steady : variants.first;
    const recorder = this.#recordings?.recorderOf(step + 1);
    const { exposedSeconds, read } = trainStep(schedule, this.#stepContext, feeds, step, recorder);
    this.#losses.next();
    const [loss, ...statistics] = read;
    const roundingError = training.sharding.quantizedBits === undefined ? undefined : statistics.pop();
    return { exposedSeconds, loss, squaredNorm: statistics[0], roundingError };
  }

  #pollInFlight(): void {
    const step = this.#inFlight;
    if (step === undefined || step.endedMs !== undefined) return;
    const { transfer = 0 } = step.roundingError ?? step.squaredNorm ?? step.loss ?? {};
    if (this.context.engine.transfers?.arrived(transfer) ?? true) step.endedMs = this.#request.clock();
  }

  #reportInFlight(): void {
    if (this.#inFlight === undefined) return;
    this.#reporter.end(this.#inFlight, this.#hasPendingUpdate);
    this.#inFlight = undefined;
  }
}

function shardOf({ training: { request, data }, state, rank, worldSize, maxWorldSize, steps }: RunRequest) {
  const { batchSize, seed } = request;
  const range = { startStep: state.step, startSample: state.samples ?? 0, steps };
  const dataStreams = data.isSharded ? streamCount(state, maxWorldSize ?? worldSize) : undefined;
  return {
    rank,
    worldSize,
    batchSize,
    globalBatchSize: globalBatchSizeOf(request, worldSize),
    seed,
    dataStreams,
    ...range,
  };
}

function sampleMaskOf({ rank, batchSize, globalBatchSize }: DataShard & { globalBatchSize: number }): Float32Array {
  return Float32Array.from({ length: batchSize }, (_, at) => Number(rank * batchSize + at < globalBatchSize));
}

/** Sets up step profiling on rank 0 of a multi-rank job. Jobs that skip non-finite steps are not profiled. */
function openRecordings({ training, reducer, state, rank, worldSize, post }: RunRequest): Recordings | undefined {
  if (rank > 0 || worldSize === 1 || training.skipVote !== undefined) return undefined;
  const options = {
    graph: training.graph,
    bucketLayers: training.buckets.map(({ layer }) => layer),
    recordedIds: recordedBuckets(training.buckets).map(({ id }) => id),
    isSharded: training.sharding.kind !== 'None',
    transferOf: (bucket: number) => reducer.transferOf(bucket),
    onRecorded: (recorded: RecordedStep) => post({ kind: 'recorded', recorded }),
    clock: reducer.clock,
  };
  return new Recordings(options, state.step);
}
