/** A loss or gradient is NaN or infinite. Another update would corrupt the weights. */
export class NonFiniteError extends Error {
  override readonly name = 'NonFiniteError';
  readonly code = 'nonFinite';
  readonly retryable = false;
  /** Zero-based step that produced the value. */
  readonly step: number;
  constructor(step: number, what: string) {
    super(
      `${what} became NaN or infinite in step ${step + 1}; look for such values in the data with hayate validate, or else lower the learning rate; training.maxSkippedSteps allows skipping such steps`,
    );
    this.step = step;
  }
}
