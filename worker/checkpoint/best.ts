import path from 'node:path';
import { makeFolder, type Storage, storageError } from './directory.ts';
import { writeWhole } from './file.ts';
import { attemptFolder, attemptsOf, bestName, type Place, refuseIfOver } from './job-folder.ts';
import type { WriteOptions } from './write.ts';

/**
 * Writes the best model so far in the place of an earlier one, also of an earlier attempt. It does not count as a checkpoint.
 * @param chunks of encodeCheckpoint
 * @throws StorageError
 */
export async function writeBest(chunks: readonly Uint8Array[], options: Omit<WriteOptions, 'keep'>): Promise<void> {
  const { storage, incarnation, attempt, later = new Set<number>() } = options;
  const folder = attemptFolder(options);
  try {
    await refuseIfOver(options, later, storage);
    await makeFolder(folder, storage);
    await writeWhole(path.join(folder, bestName), chunks, incarnation, storage);
  } catch (cause) {
    throw storageError(folder, 'write the best model', cause);
  }
  for (const other of await attemptsOf(options, storage).catch(() => [])) {
    const isEarlier = other < attempt || later.has(other);
    const file = path.join(attemptFolder({ ...options, attempt: other }), bestName);
    if (isEarlier) await storage.rm(file, { force: true }).catch(() => {});
  }
}

/** The best model of a job, of whichever attempt; undefined if there is none. Throws StorageError if its folder cannot be listed. */
export async function bestOf(
  place: Pick<Place, 'directory' | 'jobUid'>,
  storage: Storage,
): Promise<string | undefined> {
  const attempts = await attemptsOf(place, storage);
  for (const attempt of attempts.sort((a, b) => b - a)) {
    const file = path.join(attemptFolder({ ...place, attempt }), bestName);
    const found = await storage.lstat(file).catch(() => undefined);
    if (found?.isFile() === true) return file;
  }
  return undefined;
}
