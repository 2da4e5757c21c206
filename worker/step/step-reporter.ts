import { gradientBuckets } from '../communication/types.ts';
import type { CompiledTraining } from '../compile/build.ts';
import { AllReduceError } from '../errors/all-reduce-error.ts';
import { NonFiniteError } from '../errors/non-finite.ts';
import type { Deviations } from './deviations.ts';
import type { GradientReducer } from './gradient-reducer.ts';
import type { MicroBatchDone, StepDone } from './messages.ts';
import type { Reading } from './step-context.ts';
import type { Weights } from './weights.ts';

/** The pass of one micro-batch, which may still be running on the device. */
export interface InFlightPass {
  /** The one-based step that the pass belongs to. */
  step: number;
  /** The zero-based position of the micro-batch in its step. */
  index: number;
  startedMs: number;
  /** When the loss reached the host. This marks the end of the pass, even if the pass is reported much later. */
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
  post: (done: StepDone | MicroBatchDone) => void;
}

/**
 * Sums over the passes of a step. `loss`, `lossWeight` and `finitePasses` leave out a pass whose loss is not finite.
 */
const noPasses = { loss: 0, lossWeight: 0, finitePasses: 0, seconds: 0, dataSeconds: 0, exposedSeconds: 0 };

/** Completes passes in order: waits for the loss, checks that it is finite, and reports the micro-batch or the step. */
export class StepReporter {
  readonly #options: StepReporterOptions;
  #loss: number | undefined;
  #ownLoss: number | undefined;
  #sums = { ...noPasses };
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
  end(pass: InFlightPass, hasPendingUpdate: boolean): void {
    const { step, index, startedMs, endedMs, lossWeight = 1 } = pass;
    const { training, reducer, weights, clock, post } = this.#options;
    for (const read of [pass.loss, pass.squaredNorm, pass.roundingError]) {
      if (read !== undefined) training.request.engine.transfers?.wait(read.transfer);
    }
    reducer.check();
    const loss = pass.loss?.data[0] ?? Number.NaN;
    const sums = this.#sums;
    if (Number.isFinite(loss)) {
      sums.loss += loss;
      sums.lossWeight += lossWeight;
      sums.finitePasses += 1;
    } else if (training.skipVote === undefined) {
      if (hasPendingUpdate) this.#awaitAllReduce();
      weights.diagnose(step - 2);
      throw new NonFiniteError(step - 1, 'the loss');
    }
    const sinceMs = Math.max(startedMs, this.#lastMs);
    this.#lastMs = Math.max(sinceMs, endedMs ?? clock());
    const seconds = (this.#lastMs - sinceMs) / 1000;
    sums.seconds += seconds;
    sums.dataSeconds += pass.dataSeconds;
    sums.exposedSeconds += pass.exposedSeconds + reducer.waitedSeconds();
    const done = index + 1;
    post(done < training.strategy.microBatches ? { kind: 'microBatch', done, seconds } : this.#endStep(pass));
  }

  #endStep({ step, squaredNorm, roundingError }: InFlightPass): StepDone {
    const { training, weights, deviations } = this.#options;
    const { engine } = training.request;
    const { loss, lossWeight, finitePasses, ...times } = this.#sums;
    this.#sums = { ...noPasses };
    if (finitePasses > 0) this.#loss = loss / finitePasses;
    if (lossWeight > 0) this.#ownLoss = loss / lossWeight;
    const gradientNorm = Math.sqrt(squaredNorm?.data[0] ?? -1);
    const quantizationError = roundingError?.data[0];
    const measuredPeakBytes = engine.peakBytes();
    const device = engine.deviceMemory();
    const warning = deviations.warning({ peakBytes: measuredPeakBytes, device });
    return {
      kind: 'step',
      step,
      loss: this.#loss,
      ownLoss: this.#ownLoss,
      learningRate: weights.learningRateOf(step - 1),
      ...times,
      measuredPeakBytes,
      ...(Number.isFinite(gradientNorm) && { gradientNorm }),
      ...(Number.isFinite(quantizationError) && { quantizationError }),
      ...(weights.skippedSteps > 0 && { skippedSteps: weights.skippedSteps }),
      ...(device !== undefined && { deviceMemory: device }),
      ...(warning !== undefined && { warning }),
    };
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
