import { formatBytes } from '../format.ts';
import { codeOf, type Storage, StorageError, storageError } from './directory.ts';
import type { TrainingState } from './state.ts';

/** Errors that stay until somebody changes the volume, its permissions or the manifest. */
const lasting: ReadonlySet<string | undefined> = new Set(['EACCES', 'EEXIST', 'ENOENT', 'ENOTDIR', 'EPERM', 'EROFS']);

/**
 * Decides what happens if an attempt cannot write checkpoints when it starts. If the volume is full, the job waits. If the job
 * has written there before (`hasWritten`), the fault may pass, so it is retried like any failure. Otherwise the job fails.
 */
export function startError(error: StorageError, hasWritten: boolean): StorageError {
  const isLasting = !hasWritten && lasting.has(codeOf(error.cause));
  const code = error.code === 'full' ? 'noRoom' : isLasting ? 'unusable' : error.code;
  return new StorageError(code, error.message, error.cause);
}

/** Throws a StorageError if `folder` has no room for a checkpoint of `state`, before the job trains in vain. */
export async function checkRoom(folder: string, state: TrainingState, storage: Storage): Promise<void> {
  const { blocks, bavail, bsize } = await storage.statfs(folder).catch((cause: unknown) => {
    throw storageError(folder, 'look for room', cause);
  });
  const neededBytes = [...state.tensors, ...(state.frozen ?? [])].reduce((sum, { data }) => sum + data.byteLength, 0);
  // Some network file systems do not report their size.
  if (blocks === 0 || bavail * bsize >= neededBytes) return;
  const room = `${formatBytes(bavail * bsize)} are free and a checkpoint takes ${formatBytes(neededBytes)}`;
  const advice = 'free space there, enlarge the volume, or change checkpoint.directory';
  throw new StorageError('noRoom', `no room for checkpoints in ${folder}: ${room}; ${advice}`);
}
