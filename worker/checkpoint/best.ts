import path from 'node:path';
import { ensureDirectory, type Storage, storageError } from './directory.ts';
import { writeAtomically } from './file.ts';
import { type AttemptLocation, attemptDirectory, bestName, listAttempts, throwIfFenced } from './job-directory.ts';
import type { WriteOptions } from './write.ts';

/**
 * Writes the best model so far, replacing that of this or any earlier attempt. It does not count as a checkpoint.
 * @param chunks output of encodeCheckpoint
 * @throws StorageError
 */
export async function writeBest(chunks: readonly Uint8Array[], options: Omit<WriteOptions, 'keep'>): Promise<void> {
  const { storage, incarnation, attempt, later = new Set<number>() } = options;
  const attemptPath = attemptDirectory(options);
  try {
    await throwIfFenced(options, later, storage);
    await ensureDirectory(attemptPath, storage);
    await writeAtomically(path.join(attemptPath, bestName), chunks, incarnation, storage);
  } catch (cause) {
    throw storageError(attemptPath, 'write the best model', cause);
  }
  for (const other of await listAttempts(options, storage).catch(() => [])) {
    const isEarlier = other < attempt || later.has(other);
    const file = path.join(attemptDirectory({ ...options, attempt: other }), bestName);
    if (isEarlier) await storage.rm(file, { force: true }).catch(() => {});
  }
}

/** Path of a job's best model from any attempt, or undefined. Throws StorageError if listing fails. */
export async function findBestModel(
  location: Pick<AttemptLocation, 'directory' | 'jobUid'>,
  storage: Storage,
): Promise<string | undefined> {
  const attempts = await listAttempts(location, storage);
  for (const attempt of attempts.sort((a, b) => b - a)) {
    const file = path.join(attemptDirectory({ ...location, attempt }), bestName);
    const found = await storage.lstat(file).catch(() => undefined);
    if (found?.isFile() === true) return file;
  }
  return undefined;
}
