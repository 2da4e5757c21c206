import { decideOrder, type TrialResult, trialBucket, trialOrders } from '../communication/schedule/order-trial.ts';
import type { Order } from '../communication/types.ts';
import type { GradientReducer } from './gradient-reducer.ts';
import { firstRecordedStep } from './recordings.ts';

/**
 * The steps of an attempt before its trial. They load the kernels, plan the launches on GPUs, and include the first
 * recording, which covers two steps and may be put off by a checkpoint.
 */
const stepsBeforeTrial = firstRecordedStep + 2;

/** A GPU reports a step's time during the next step, so the ranks decide before the second step after the trial. */
const stepsUntilDecision = 2;

/** After one rank has drained its pipeline, it leads or lags the other ranks for this many further steps. */
const stepsToRefill = 2;

export interface TrialOptions {
  reducer: Pick<GradientReducer, 'setOrder' | 'submitValues' | 'awaitValues'>;
  /** The id of the bucket in which the ranks sum their times. */
  bucket: number;
  worldSize: number;
  /** The steps that were completed before this attempt. */
  startStep: number;
  /** The last step of the job. */
  steps: number;
  onResult: (result: TrialResult) => void;
}

/**
 * Runs the trial of order-trial.ts on one rank. Steps are one-based. An attempt that is too short runs no trial. If the
 * attempt ends during the trial, nothing is left in flight, and the next attempt starts a new trial.
 */
export class TrialRunner {
  readonly #options: TrialOptions;
  readonly #firstStep: number;
  readonly #orders: readonly Order[];
  /** The time of the trial's step i is at 2i. The value at 2i + 1 is positive if that step was disturbed. */
  readonly #values: Float32Array;
  #disturbedUntilStep = 0;

  constructor(options: TrialOptions) {
    const { bucket, startStep, steps } = options;
    this.#options = options;
    this.#firstStep = startStep + stepsBeforeTrial + 1;
    this.#orders = trialOrders(steps - startStep - stepsBeforeTrial - stepsUntilDecision);
    this.#values = new Float32Array(trialBucket(bucket).elements);
  }

  get #decisionStep(): number {
    return this.#firstStep + this.#orders.length - 1 + stepsUntilDecision;
  }

  /** Whether `step` runs after the trial has begun, and before its decision. */
  isUndecidedIn(step: number): boolean {
    return this.#orders.length > 0 && step >= this.#firstStep && step < this.#decisionStep;
  }

  /** Sets the order of `step`. All ranks must call this method before each step, since it may run an all-reduce. */
  beginStep(step: number): void {
    const { reducer, onResult } = this.#options;
    if (this.isUndecidedIn(step)) return reducer.setOrder(this.#orders[step - this.#firstStep] ?? 'Priority');
    if (this.#orders.length === 0 || step !== this.#decisionStep) return;
    const result = this.#decide();
    reducer.setOrder(result.order);
    onResult(result);
  }

  /** Call once `step` is enqueued. `isDrained` is true if this rank waits for the step's update before it goes on. */
  endStep(step: number, isDrained: boolean): void {
    if (isDrained) this.#disturbedUntilStep = step + stepsToRefill;
    if (this.#isTimed(step)) this.#values[2 * (step - this.#firstStep) + 1] = Number(step <= this.#disturbedUntilStep);
  }

  recordTime(step: number, seconds: number): void {
    if (this.#isTimed(step)) this.#values[2 * (step - this.#firstStep)] = seconds;
  }

  #isTimed(step: number): boolean {
    return this.#orders[step - this.#firstStep] !== undefined;
  }

  #decide(): TrialResult {
    const { reducer, bucket, worldSize } = this.#options;
    reducer.submitValues(bucket, this.#values);
    const sums = reducer.awaitValues(bucket);
    return decideOrder(
      this.#orders.map((order, at) => ({
        order,
        seconds: sums[2 * at]! / worldSize,
        isDisturbed: sums[2 * at + 1]! > 0,
      })),
    );
  }
}
