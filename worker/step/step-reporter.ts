import { gradientBuckets } from '../communication/types.ts';
import type { CompiledTraining } from '../compile/build.ts';
import { AllReduceError } from '../errors/all-reduce-error.ts';
import { NonFiniteError } from '../errors/non-finite.ts';
import type { Deviations } from './deviations.ts';
import type { GradientReducer } from './gradient-reducer.ts';
import type { StepDone } from './messages.ts';
import type { Reading } from './step-context.ts';
import type { Weights } from './weights.ts';

/** A step that may still be running on the device. */
export interface InFlightStep {
  /** The number of completed steps, including this step. */
  step: number;
  /** True if the step only accumulates gradients, and a later step runs the optimizer update. */
  accumulates: boolean;
  startedMs: number;
  /** When the loss reached the host. This marks the end of the step, even if the step is reported much later. */
  endedMs?: number;
  dataSeconds: number;
  exposedSeconds: number;
  loss: Reading | undefined;
  lossWeight?: number | undefined;
  /** The squared gradient norm, which is read asynchronously after the loss. */
  squaredNorm: Reading | undefined;
  /** The rounding error of quantized gradients. Like `squaredNorm`, it is read asynchronously. */
  roundingError?: Reading | undefined;
}

export interface StepReporterOptions {
  training: CompiledTraining;
  reducer: GradientReducer;
  weights: Weights;
  deviations: Deviations;
  /** Monotonic milliseconds. */
  clock: () => number;
  post: (done: StepDone) => void;
}

/** Completes steps in order: waits for the loss, checks that it is finite, and reports the step. */
export class StepReporter {
  readonly #options: StepReporterOptions;
  #loss: number | undefined;
  #ownLoss: number | undefined;
  /** Running totals of the steps since the last optimizer update, for gradient accumulation. */
  #window = { loss: 0, weight: 0, steps: 0 };
  #isFirstWindow = true;
  #lastMs = -Infinity;

  constructor(options: StepReporterOptions) {
    this.#options = options;
  }

  get loss(): number | undefined {
    return this.#loss;
  }

  /**
   * @param hasPendingUpdate whether gradient buckets are in flight
   * @throws NonFiniteError or AllReduceError
   */
  end(inFlight: InFlightStep, hasPendingUpdate: boolean): void {
    const { step, startedMs, dataSeconds, exposedSeconds, loss: reading, squaredNorm, roundingError } = inFlight;
    const { training, reducer, weights, deviations, clock, post } = this.#options;
    const { engine } = training.request;
    for (const read of [reading, squaredNorm, roundingError]) {
      if (read !== undefined) engine.transfers?.wait(read.transfer);
    }
    reducer.check();
    const gradientNorm = Math.sqrt(squaredNorm?.data[0] ?? -1);
    const quantizationError = inFlight.accumulates ? undefined : roundingError?.data[0];
    const loss = reading?.data[0] ?? Number.NaN;
    if (!Number.isFinite(loss) && training.skipVote === undefined) {
      if (hasPendingUpdate) this.#awaitAllReduce();
      weights.diagnose(step - 2);
      throw new NonFiniteError(step - 1, 'the loss');
    }
    this.#record(loss, inFlight);
    const measuredPeakBytes = engine.peakBytes();
    const device = engine.deviceMemory();
    const warning = deviations.warning({ peakBytes: measuredPeakBytes, device });
    const sinceMs = Math.max(startedMs, this.#lastMs);
    this.#lastMs = Math.max(sinceMs, inFlight.endedMs ?? clock());
    post({
      kind: 'step',
      step,
      loss: this.#loss,
      ownLoss: this.#ownLoss,
      learningRate: weights.schedule.learningRateOf(step - 1),
      seconds: (this.#lastMs - sinceMs) / 1000,
      dataSeconds,
      exposedSeconds: exposedSeconds + reducer.waitedSeconds(),
      measuredPeakBytes,
      ...(Number.isFinite(gradientNorm) && { gradientNorm }),
      ...(Number.isFinite(quantizationError) && { quantizationError }),
      ...(weights.skippedSteps > 0 && { skippedSteps: weights.skippedSteps }),
      ...(device !== undefined && { deviceMemory: device }),
      ...(warning !== undefined && { warning }),
    });
  }

  #record(loss: number, { accumulates, lossWeight = 1 }: InFlightStep): void {
    const sums = this.#window;
    if (Number.isFinite(loss)) {
      sums.loss += loss;
      sums.weight += lossWeight;
      sums.steps++;
    }
    if (sums.steps > 0 && (!accumulates || this.#isFirstWindow)) {
      this.#loss = sums.loss / sums.steps;
      if (sums.weight > 0) this.#ownLoss = sums.loss / sums.weight;
    }
    if (accumulates) return;
    this.#window = { loss: 0, weight: 0, steps: 0 };
    this.#isFirstWindow = false;
  }

  /**
   * Waits for the gradient all-reduce after a non-finite loss, to get a better error. The gradients are non-finite too,
   * so a CPU all-reduce throws an error that names the rank at fault. All ranks then report the same cause.
   */
  #awaitAllReduce(): void {
    const { training, reducer } = this.#options;
    try {
      for (const { id } of gradientBuckets(training.buckets)) reducer.await(id);
    } catch (error) {
      if (error instanceof AllReduceError) throw error;
    }
  }
}
