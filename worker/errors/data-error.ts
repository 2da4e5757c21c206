import type { ComputeFailure } from './termination.ts';

/** A data thread failure, which the compute thread forwards unchanged. */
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
