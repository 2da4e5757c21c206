import { ProgramError } from '../program/program-error.ts';

/** A data server stayed unavailable through all retries. Unlike other errors of `data`, this restarts the job. */
export class NetworkError extends ProgramError {
  constructor(message: string, cause: unknown) {
    super('threw', message, { cause });
  }
}
