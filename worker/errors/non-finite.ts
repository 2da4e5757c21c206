/** A loss or a gradient is NaN or infinite. Another update would spoil the weights. */
export class NonFiniteError extends Error {
  override readonly name = 'NonFiniteError';
  readonly code = 'nonFinite';
  readonly retryable = false;
  /** The step that it was computed in, from 0. */
  readonly step: number;
  constructor(step: number, what: string) {
    super(`${what} became NaN or infinite in step ${step + 1}; lower the learning rate, or check the data for NaN`);
    this.step = step;
  }
}
