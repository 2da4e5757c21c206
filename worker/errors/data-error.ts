import type { ComputeFailure } from './termination.ts';

/** A failure of the data thread, which the compute thread reports as it is. */
export class DataError extends Error {
  override readonly name = 'DataError';
  readonly code: string;
  readonly retryable = false;
  readonly failure: ComputeFailure;
  constructor(failure: ComputeFailure) {
    super(failure.message);
    this.code = failure.reason;
    this.failure = failure;
  }
}
