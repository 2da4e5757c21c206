import type { StepDone } from './messages.ts';

/** The numbers of one step that TensorBoard, MLflow, a program's callbacks and the HTML report all show. */
export interface StepScalars {
  step: number;
  /** When the step ended, in milliseconds since 1970. */
  timeMs: number;
  /** The loss of the global batch. Unset if the loss is not finite, or if a rank failed before reporting its share. */
  loss?: number | undefined;
  learningRate: number;
  /** The global norm of this step's gradients, before clipping. */
  gradientNorm?: number | undefined;
  seconds: number;
  samplesPerSecond: number;
  exposedSeconds: number;
}

interface PendingStep {
  scalars: StepScalars;
  ownLoss: number | undefined;
  awaitsLoss: boolean;
  awaitsGradientNorm: boolean;
}

/**
 * Holds the scalars of a step until all of them are known, and then publishes them in the order of the steps. The loss
 * arrives once every rank has reported its share. The gradient norm arrives with the optimizer update, which usually
 * runs during the next step.
 */
export class PendingScalars {
  readonly #job: { globalBatchSize: number; worldSize: number };
  readonly #publish: (scalars: StepScalars) => void;
  readonly #pending = new Map<number, PendingStep>();

  constructor(job: { globalBatchSize: number; worldSize: number }, publish: (scalars: StepScalars) => void) {
    this.#job = job;
    this.#publish = publish;
  }

  add(done: StepDone, timeMs: number): void {
    const { step, learningRate, seconds, exposedSeconds, ownLoss, hasGradientNorm = false } = done;
    const samplesPerSecond = this.#job.globalBatchSize / Math.max(seconds, 1e-9);
    const loss = this.#job.worldSize === 1 ? done.loss : undefined;
    const scalars = { step, timeMs, loss, learningRate, seconds, samplesPerSecond, exposedSeconds };
    this.#pending.set(step, { scalars, ownLoss, awaitsLoss: true, awaitsGradientNorm: hasGradientNorm });
  }

  setLoss(step: number, loss: number): void {
    const pending = this.#pending.get(step);
    if (pending === undefined) return;
    if (Number.isFinite(loss)) pending.scalars.loss = loss;
    pending.awaitsLoss = false;
    this.#publishCompleteSteps();
  }

  setGradientNorm(step: number, norm: number): void {
    const pending = this.#pending.get(step);
    if (pending === undefined) return;
    if (Number.isFinite(norm)) pending.scalars.gradientNorm = norm;
    pending.awaitsGradientNorm = false;
    this.#publishCompleteSteps();
  }

  /** Publishes all steps, without the numbers that are still missing. Call it when the attempt ends. */
  flush(): void {
    for (const { scalars } of this.#pending.values()) this.#publish(scalars);
    this.#pending.clear();
  }

  /** The unpublished steps. If the loss of all ranks has not arrived yet, this rank's own loss takes its place. */
  provisional(): StepScalars[] {
    return [...this.#pending.values()].map(({ scalars, ownLoss, awaitsLoss }) =>
      awaitsLoss ? { ...scalars, loss: ownLoss } : scalars,
    );
  }

  #publishCompleteSteps(): void {
    for (const [step, { scalars, awaitsLoss, awaitsGradientNorm }] of this.#pending) {
      if (awaitsLoss || awaitsGradientNorm) return;
      this.#pending.delete(step);
      this.#publish(scalars);
    }
  }
}
