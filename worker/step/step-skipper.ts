import { gradientBuckets } from '../communication/types.ts';
import { allFinite, elementsOf } from '../engine/tensor.ts';
import { NonFiniteError } from '../errors/non-finite.ts';
import type { Event, Schedule } from '../memory/event.ts';
import { asHostReducer } from './gradient-reducer.ts';
import type { RunRequest } from './messages.ts';
import { type Reading, readNow, type StepContext } from './step-context.ts';
import { trainStep } from './train-step.ts';
import type { Weights } from './weights.ts';
import type { WorkTimer } from './work-timer.ts';

/**
 * Skips an optimizer step if any rank has a non-finite loss or gradient, like `torch.amp.GradScaler.step`. Each rank
 * sees only its own loss and gradient shard, so the ranks all-reduce a flag to reach the same decision. A skipped step
 * discards all accumulated gradients. As in PyTorch, the data and the learning rate schedule still advance. Unlike in
 * PyTorch, a skipped step leaves moving averages, such as batch norm statistics, unchanged.
 */
export class StepSkipper {
  readonly #request: RunRequest;
  readonly #weights: Weights;
  readonly #voteBucket: number;
  /** An optimizer step in two parts: `#waits` awaits the gradient all-reduces, and `#updates` updates the weights. */
  readonly #waits: Schedule;
  readonly #updates: Schedule;
  /** Whether this rank has seen a non-finite value since the last optimizer step. */
  #foundNonFinite = false;
  #averages: Map<number, Float32Array>;

  /**
   * The optimizer for {@link StepContext}. An eager engine may throw NonFiniteError while it applies or accumulates a
   * gradient. This wrapper catches the error and marks the step to be skipped.
   */
  readonly optimizer: StepContext['optimizer'] = {
    update: (...args) => this.#weights.update(...args),
    average: (...args) => this.#weights.average(...args),
    scalarsOf: (step) => this.#weights.scalarsOf(step),
    apply: (...args) => this.#tolerate(() => this.#weights.apply(...args)),
    assign: (...args) => this.#tolerate(() => this.#weights.assign(...args)),
  };

  constructor(request: RunRequest, weights: Weights, voteBucket: number) {
    const { drain, baseBytes } = request.training.plan;
    const gradients = new Set(gradientBuckets(request.training.buckets).map(({ id }) => id));
    const isWait = (event: Event) =>
      (event.kind === 'await' && gradients.has(event.bucket)) ||
      (event.kind === 'copyBack' && event.buckets.some((bucket) => gradients.has(bucket)));
    const waits = drain.events.filter(isWait);
    this.#waits = { events: waits, liveBytes: waits.map(() => baseBytes) };
    this.#updates = {
      events: drain.events.filter((event) => !isWait(event)),
      liveBytes: drain.liveBytes.filter((_, at) => !isWait(drain.events[at] as Event)),
    };
    this.#request = request;
    this.#weights = weights;
    this.#voteBucket = voteBucket;
    this.#averages = this.#copyAverages();
  }

  /** Call after each pass. Synchronizes with the device. */
  checkLoss({ engine }: StepContext, loss: Reading): void {
    engine.transfers?.wait(loss.transfer);
    this.#foundNonFinite ||= !allFinite(loss.data);
  }

  /**
   * Call after the last pass of the one-based `step`. Awaits all gradients, and then applies or discards them.
   * @returns whether the gradients were applied
   * @throws NonFiniteError if `maxSkippedSteps` steps have already been skipped
   */
  endStep(context: StepContext, step: number, timer: WorkTimer): boolean {
    const { reducer } = context;
    trainStep(this.#waits, context, [], step);
    const hasFiniteGradients = this.#checkGradients(context, step);
    reducer.submitValues(this.#voteBucket, Float32Array.of(Number(this.#foundNonFinite || !hasFiniteGradients)));
    const isApplied = reducer.awaitValues(this.#voteBucket)[0] === 0;
    if (isApplied) {
      trainStep(this.#updates, context, [], step, { timer });
      this.#averages = this.#copyAverages();
    } else {
      this.#skip(step);
    }
    return isApplied;
  }

  #checkGradients(context: StepContext, step: number): boolean {
    const { plan, buckets } = this.#request.training;
    if (plan.finiteCheck !== undefined) {
      const { read } = trainStep(plan.finiteCheck, { ...context, reader: readNow(context.engine) }, [], step);
      return Boolean(read[0]?.data[0]);
    }
    const sums = gradientBuckets(buckets).map(({ id, elements }) =>
      asHostReducer(context.reducer).reducedGradient({ bucket: id, offset: 0, length: elements }),
    );
    const nonFinite = sums.filter((sum) => !allFinite(sum));
    // Fill each bucket that contains NaN or infinity with zeros. Later steps overwrite the gradients in a bucket, but
    // not the padding between the gradients. A NaN in the padding would otherwise stay there forever.
    for (const sum of nonFinite) sum.fill(0);
    return nonFinite.length === 0;
  }

  #skip(step: number): void {
    const { training, rank, post } = this.#request;
    const { maxSkippedSteps = 0 } = training.request;
    const weights = this.#weights;
    const what = this.#foundNonFinite ? `the loss or a gradient of rank ${rank}` : 'a loss or gradient';
    if (weights.skippedSteps >= maxSkippedSteps) {
      throw new NonFiniteError(step - 1, `training.maxSkippedSteps (${maxSkippedSteps}) is reached, and ${what}`);
    }
    weights.skippedSteps += 1;
    for (const [variable, data] of this.#averages) weights.overwrite(variable, data);
    for (const { kind, index, shape } of training.graph.variables) {
      if (kind === 'accumulated') weights.overwrite(index, new Float32Array(elementsOf(shape)));
    }
    if (rank === 0 || this.#foundNonFinite) {
      const count = `${weights.skippedSteps} of at most ${maxSkippedSteps}`;
      post({ kind: 'warning', message: `skipped step ${step} (${count}): ${what} is NaN or infinite` });
    }
    this.#foundNonFinite = false;
  }

  /** Backs up the moving averages. They change with each micro-batch, so a skipped step must restore them. */
  #copyAverages(): Map<number, Float32Array> {
    const { graph, plan, request } = this.#request.training;
    const averaged = plan.accumulating ? graph.variables.filter(({ kind }) => kind === 'averaged') : [];
    return new Map(
      averaged.map(({ index }) => [index, request.engine.read(this.#weights.handleOf(index)) as Float32Array]),
    );
  }

  #tolerate(assign: () => void): void {
    try {
      assign();
    } catch (error) {
      if (!(error instanceof NonFiniteError)) throw error;
      this.#foundNonFinite = true;
    }
  }
}
