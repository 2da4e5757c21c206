/** The metrics of one training step or one validation. */
export interface MetricsReport {
  /** Whether the report describes a training step or a validation. */
  kind: 'step' | 'validation';
  /** The number of completed steps. After a restart, the steps since the last checkpoint are reported again. */
  step: number;
  /** When the step or the validation ended, in milliseconds since 1970. */
  timeMs: number;
  /**
   * A step has `loss` of the global batch, `learningRate`, `samplesPerSecond` and, if it is computed, `gradientNorm`. A
   * validation has `loss` and the program's metrics, over all ranks. A value may be NaN.
   */
  metrics: Readonly<Record<string, number>>;
}

/** The argument of a program's `callbacks`. */
export interface CallbackContext<P> {
  /** `training.parameters`, parsed by the program's schema. */
  parameters: P;
  /** The TrainingJob. Its `uid` stays the same when it restarts. */
  job: { name: string; namespace: string; uid: string };
}

/**
 * Observes training, like a Keras `Callback` that only logs. Training never waits for it, and an error becomes the
 * job's warning `CallbackFailed`. Calls do not overlap.
 * @example
 * const callbacks = (): Callbacks => ({ onMetrics: (reports) => console.log(reports.at(-1)) });
 */
export interface Callbacks {
  /** Receives the reports since its previous call, oldest first. Beyond 10,000, the oldest steps are dropped. */
  onMetrics?: (reports: readonly MetricsReport[]) => unknown;
  /** Called last: within 30 s after training has finished, or if possible within 1 s after it was interrupted. */
  onEnd?: (outcome: 'finished' | 'interrupted') => unknown;
}
