/** The metrics of one training step or one validation. */
export interface MetricsReport {
  /** Whether the report describes a training step or a validation. */
  kind: 'step' | 'validation';
  /** The number of completed steps. After a restart, the steps since the last checkpoint are reported again. */
  step: number;
  /** When the step or the validation ended, in milliseconds since 1970. */
  timeMs: number;
  /**
   * For a step: `loss` of the global batch, `learningRate`, `samplesPerSecond`, and `gradientNorm` if computed. For a
   * validation: `loss` and the program's metrics over all ranks. A value may be NaN.
   */
  metrics: Readonly<Record<string, number>>;
}

/** The argument of a program's `callbacks`. */
export interface CallbackContext<P> {
  /** `training.parameters`, parsed by the program's schema. */
  parameters: P;
  /** The TrainingJob. Its `uid` stays the same across restarts. */
  job: { name: string; namespace: string; uid: string };
}

/**
 * Functions that observe training, like a Keras `Callback` that only logs. Training never waits for a callback, and
 * calls do not overlap. If a callback throws, the job gets the warning `CallbackFailed`.
 * @example
 * const callbacks = (): Callbacks => ({ onMetrics: (reports) => console.log(reports.at(-1)) });
 */
export interface Callbacks {
  /** Receives new reports, oldest first. If more than 10,000 are waiting, the oldest step reports are dropped. */
  onMetrics?: (reports: readonly MetricsReport[]) => unknown;
  /**
   * Called once, after the last call of `onMetrics`. When training finishes, the worker waits up to 30 s for the
   * callbacks to return. It waits 20 s if it exits because of another rank, and otherwise only 1 s, so `onEnd` may
   * not be called at all.
   */
  onEnd?: (outcome: 'finished' | 'interrupted') => unknown;
}
