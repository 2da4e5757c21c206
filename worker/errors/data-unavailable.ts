import { ProgramError } from './program-error.ts';

/**
 * Thrown if a data source is slow or unreachable. Other data errors fail the job if they recur, but after this error
 * the job restarts even if the error recurs.
 */
export class DataUnavailableError extends ProgramError {
  readonly blamedRank: number | undefined;
  /** Whether a remote service does not answer. The job then retries for as long as the outage lasts. */
  readonly isOutage: boolean;
  constructor(
    message: string,
    { cause, blamedRank, isOutage = false }: { cause?: unknown; blamedRank?: number; isOutage?: boolean },
  ) {
    super('dataThrew', message, { cause });
    this.blamedRank = blamedRank;
    this.isOutage = isOutage;
  }
}

/**
 * The errors that a restart may cure. Unlike the codes that file-system.ts retries within a process, they include the
 * timeouts of a lost mount, because a new process has no thread that hangs on that mount.
 */
const transientCodes = new Set(['EIO', 'ESTALE', 'ETIMEDOUT', 'ENOTCONN', 'EHOSTDOWN', 'EMFILE', 'ENFILE']);

/** Wraps `cause` if it is a transient I/O error, such as a lost NFS or FUSE mount. Otherwise returns undefined. */
export function asUnavailable(file: string, cause: unknown): DataUnavailableError | undefined {
  const { code = '', message } = (cause ?? {}) as NodeJS.ErrnoException;
  return transientCodes.has(code) ? new DataUnavailableError(`cannot read ${file}: ${message}`, { cause }) : undefined;
}
