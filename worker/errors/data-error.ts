import type { ComputeFailure } from './termination.ts';

/** A failure on the data thread. The compute thread passes `failure` on to the main thread unchanged. */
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
