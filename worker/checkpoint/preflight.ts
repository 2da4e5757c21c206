import { formatBytes } from '../format.ts';
import type { Storage } from '../io/storage/storage.ts';
import { codeOf, failedTo, StorageError } from '../io/storage/storage-error.ts';
import type { TrainingState } from './state.ts';
import { allTensors, totalBytes } from './state-buffer.ts';

/** Errors that persist until the volume, its permissions or the manifest change. */
const permanentCodes: ReadonlySet<string | undefined> = new Set([
  'EACCES',
  'EEXIST',
  'ENOENT',
  'ENOTDIR',
  'EPERM',
  'EROFS',
  'NoSuchBucket',
]);

/**
 * Classifies a write failure at the start of an attempt. If the volume is full, the job waits. An error in
 * `permanentCodes` fails the job, unless the job has written to this location before. Other errors are retried.
 */
export function startError(error: StorageError, hasWritten: boolean): StorageError {
  if (error.code === 'full') return new StorageError('noSpace', error.message, error.cause);
  const isPermanent = !hasWritten && permanentCodes.has(codeOf(error.cause));
  return new StorageError(isPermanent ? 'unusable' : error.code, error.message, error.cause);
}

/** Checks before training that `directory` has room for a checkpoint of `state`. Throws StorageError if not. */
export async function checkFreeSpace(directory: string, state: TrainingState, storage: Storage): Promise<void> {
  const freeBytes = await storage.freeBytes(directory).catch(failedTo('check free space', directory));
  const neededBytes = totalBytes(allTensors(state).map(({ name, shape }) => ({ name, shape })));
  if (freeBytes >= neededBytes) return;
  const details = `${formatBytes(freeBytes)} are free and a checkpoint takes ${formatBytes(neededBytes)}`;
  const advice = 'free space there, enlarge the volume, or change checkpoint.directory';
  throw new StorageError('noSpace', `not enough space for checkpoints in ${directory}: ${details}; ${advice}`);
}
