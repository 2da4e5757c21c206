import { AllReduceError } from '../communication/all-reduce-error.ts';
import type { Training } from '../compile/build.ts';
import { NonFiniteError } from '../errors/non-finite.ts';
import type { Reuse } from '../memory/measured-reuse.ts';
import type { Deviations } from './deviations.ts';
import type { GradientReducer } from './gradient-reducer.ts';
import type { StepDone } from './messages.ts';
import type { Reading, StepContext } from './step-context.ts';
import { trainStep } from './train-step.ts';
import type { Weights } from './weights.ts';

/** A step that the device may still compute. */
export interface InFlightStep {
  /** Steps done with it. */
  step: number;
  startedMs: number;
  dataSeconds: number;
  exposedSeconds: number;
  loss: Reading | undefined;
  reuse: Reuse | undefined;
}

export interface StepEndOptions {
  training: Training;
  sums: GradientReducer;
  weights: Weights;
  on: StepContext;
  deviations: Deviations;
  /** Monotonic milliseconds. */
  clock: () => number;
  post: (done: StepDone) => void;
}

/** Ends steps in their order: waits for a step's loss, checks that it is a number, and reports the step. */
export class StepEnd {
  readonly #options: StepEndOptions;
  #loss: number | undefined;
  #lastMs = -Infinity;

  constructor(options: StepEndOptions) {
    this.#options = options;
  }

  /** This rank's loss of the last step that has ended. */
  get loss(): number | undefined {
    return this.#loss;
  }

  /**
   * @param pending the step, counted from 1, whose sums have not updated the weights yet
   * @throws NonFiniteError or AllReduceError
   */
  end(
    { step, startedMs, dataSeconds, exposedSeconds, loss: reading, reuse }: InFlightStep,
    pending: number | undefined,
  ): void {
    const { training, sums, weights, deviations, clock, post } = this.#options;
    const { engine } = training.request;
    if (reading !== undefined) engine.transfers?.wait(reading.transfer);
    sums.check();
    this.#loss = reading?.data[0];
    if (!Number.isFinite(this.#loss)) {
      if (pending !== undefined) this.#askSums(pending);
      throw new NonFiniteError(step - 1, 'the loss');
    }
    const measuredPeakBytes = engine.peakBytes();
    const device = engine.deviceMemory();
    const warning = deviations.warning({ peakBytes: measuredPeakBytes, device, reuse });
    const sinceMs = Math.max(startedMs, this.#lastMs);
    this.#lastMs = clock();
    post({
      kind: 'step',
      step,
      loss: this.#loss,
      learningRate: weights.learningRateOf(step - 1),
      seconds: (this.#lastMs - sinceMs) / 1000,
      dataSeconds,
      exposedSeconds: exposedSeconds + sums.waitedSeconds(),
      measuredPeakBytes,
      ...(device !== undefined && { deviceMemory: device }),
      ...(reuse !== undefined && { reuse }),
      ...(warning !== undefined && { warning }),
    });
    // Only after the report: the group blames the rank that has reported fewer steps, which is then the one whose own loss is not finite.
    weights.check(step - 1);
  }

  /**
   * If a loss is not finite, neither are its gradients. The exchange on the host then names the rank that sent them,
   * to all ranks alike.
   */
  #askSums(step: number): void {
    const { training, on } = this.#options;
    try {
      trainStep(training.plan.drain, on, [], step);
    } catch (error) {
      if (error instanceof AllReduceError) throw error;
    }
  }
}
