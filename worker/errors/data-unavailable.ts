import { ProgramError } from './program-error.ts';

/**
 * Thrown if a data source is slow or unreachable. Other data errors fail the job if they recur, but after this error
 * the job restarts even if the error recurs.
 */
export class DataUnavailableError extends ProgramError {
  readonly blamedRank: number | undefined;
  /**
   * If a remote service does not answer, the URL of the failed request, without credentials. The job then retries for
   * as long as the outage lasts.
   */
  readonly unavailableUrl: string | undefined;
  constructor(
    message: string,
    {
      cause,
      blamedRank,
      unavailableUrl,
    }: { cause?: unknown; blamedRank?: number; unavailableUrl?: string | undefined },
  ) {
    super('dataThrew', message, { cause });
    this.blamedRank = blamedRank;
    this.unavailableUrl = unavailableUrl;
  }
}

const transientCodes = new Set(['EIO', 'ESTALE', 'ETIMEDOUT', 'ENOTCONN', 'EHOSTDOWN', 'EMFILE', 'ENFILE']);

/** Wraps `cause` if it is a transient I/O error, such as a lost NFS or FUSE mount. Otherwise returns undefined. */
export function asUnavailable(file: string, cause: unknown): DataUnavailableError | undefined {
  const { code = '', message } = (cause ?? {}) as NodeJS.ErrnoException;
  return transientCodes.has(code) ? new DataUnavailableError(`cannot read ${file}: ${message}`, { cause }) : undefined;
}
