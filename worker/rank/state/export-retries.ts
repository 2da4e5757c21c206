import { isS3 } from '../../io/storage/location.ts';
import { withRetries } from '../../io/storage/retry.ts';
import { StorageError } from '../../io/storage/storage-error.ts';
import { terminated, WorkerError } from '../termination.ts';

export interface FinalExport {
  jobName: string;
  /** The directory of the job's checkpoints. */
  jobDirectory: string;
  /** The step of the job's final checkpoint, which is already stored. */
  step: number;
  /** Aborts when the worker receives SIGTERM. */
  stopping: AbortSignal;
  onRetry: (message: string) => void;
  /** The wait after the first failure. It doubles after each further failure. Default: one second. */
  firstWaitMs?: number;
}

const maxTries = 5;

/**
 * Calls `write` until the job's model is written. If that does not succeed, the job fails for good: a restart would
 * take all the job's GPUs again for work that `hayate export` does without any.
 * @throws WorkerError, or a StorageError if a later attempt has taken over
 */
export async function retryExport<T>(write: () => Promise<T>, options: FinalExport): Promise<T> {
  const { jobName, jobDirectory, step, stopping, onRetry, firstWaitMs = 1000 } = options;
  const hasCode = (error: unknown, code: StorageError['code']) => error instanceof StorageError && error.code === code;
  const isFinal = (error: Error) => stopping.aborted || hasCode(error, 'fenced') || hasCode(error, 'unusable');
  try {
    return await withRetries(write, {
      shouldRetry: (error, failures) => failures < maxTries && !isFinal(error),
      waitMs: (_, failures) => firstWaitMs * 2 ** (failures - 1),
      onRetry: ({ message }, _, waitMs) => onRetry(`${message}; trying again in ${waitMs / 1000} s`),
    });
  } catch (cause) {
    if (hasCode(cause, 'fenced')) throw cause;
    if (stopping.aborted) throw terminated(0, 'before it had written its model');
    // A failed local run has no record of its bucket, so its name would not lead to the checkpoint.
    const source = isS3(jobDirectory) ? jobDirectory : jobName;
    // The advice comes first, because the job's status cuts a long message.
    const advice = `its checkpoint of step ${step} can be exported with hayate export ${source}`;
    const message = `training has finished and ${advice}, but the job could not write its model: ${(cause as Error).message}`;
    throw new WorkerError({ class: 'configuration', reason: 'ExportFailed', message, blamedRank: 0 }, { cause });
  }
}
