import path from 'node:path';
import { makeFolder, type Storage, storageError } from './directory.ts';
import { writeWhole } from './file.ts';
import {
  attemptFolder,
  attemptsOf,
  type CheckpointFile,
  checkpointName,
  checkpointsOf,
  leftovers,
  type Place,
  refuseIfOver,
  resultName,
} from './job-folder.ts';

export interface WriteOptions extends Place {
  /** Newest checkpoints kept, over all attempts. */
  keep: number;
  /** Unique to this process; part of the names of its temporary files. */
  incarnation: string;
  /** Later attempts that this one found when it began, see beginAttempt. */
  later?: ReadonlySet<number>;
  /** Files that could not be read when this attempt began: they do not count as kept. */
  unusable?: ReadonlySet<string>;
  storage: Storage;
}

/**
 * Writes a checkpoint so that a crash at any moment leaves either the old files or the new one, then removes what
 * {@link superseded} names.
 * @param chunks of encodeCheckpoint
 * @throws StorageError
 */
export async function writeCheckpoint(
  step: number,
  chunks: readonly Uint8Array[],
  options: WriteOptions,
): Promise<string> {
  const { storage, incarnation, later = new Set<number>() } = options;
  const folder = attemptFolder(options);
  const file = path.join(folder, checkpointName(step));
  try {
    await refuseIfOver(options, later, storage);
    await makeFolder(folder, storage);
    await writeWhole(file, chunks, incarnation, storage);
  } catch (cause) {
    throw storageError(folder, `write the checkpoint of step ${step}`, cause);
  }
  // The checkpoint is safe: old files that cannot be removed cost room, not the training.
  await prune({ ...options, step }).catch(() => {});
  return file;
}

/**
 * Files to remove after a checkpoint was written. The newest `keep` stay: this attempt's first, then those of earlier
 * attempts. Unusable files go. Files of later steps than the written one stay in any case. This attempt did not resume
 * from them: either they could not be read, or a worker of an earlier attempt has written them since.
 */
export function superseded(
  files: readonly CheckpointFile[],
  written: Pick<CheckpointFile, 'attempt' | 'step'>,
  keep: number,
  unusable: ReadonlySet<string> = new Set(),
): CheckpointFile[] {
  const past = files.filter(({ attempt, step }) => attempt <= written.attempt && step <= written.step);
  const isWritten = ({ attempt, step }: CheckpointFile) => attempt === written.attempt && step === written.step;
  const good = past.filter((file) => isWritten(file) || !unusable.has(file.path));
  const kept = new Set(good.sort((a, b) => b.attempt - a.attempt || b.step - a.step).slice(0, keep));
  return past.filter((file) => !kept.has(file));
}

async function prune(options: WriteOptions & { step: number }): Promise<void> {
  const { storage, attempt, keep } = options;
  const files: CheckpointFile[] = [];
  for (const file of await checkpointsOf(options, storage)) {
    if ((await storage.lstat(file.path).catch(() => undefined))?.isFile() === true) files.push(file);
  }
  const old = new Set(superseded(files, options, keep, options.unusable));
  for (const { path: file } of old) await removeFile(file, storage);
  const inUse = new Set(files.filter((file) => !old.has(file)).map((file) => file.attempt));
  for (const begun of await attemptsOf(options, storage)) {
    const isOver = begun < attempt && !inUse.has(begun);
    if (begun !== attempt && !isOver) continue;
    const folder = attemptFolder({ ...options, attempt: begun });
    const names = await storage.readdir(folder).catch(() => []);
    for (const name of [...leftovers(names), ...(isOver ? [resultName] : [])]) {
      await removeFile(path.join(folder, name), storage);
    }
    // A folder that holds anything else stays.
    if (isOver) await storage.rmdir(folder).catch(() => {});
  }
}

/** Removes a file; a folder of that name stays. */
async function removeFile(file: string, storage: Storage): Promise<void> {
  await storage.rm(file, { force: true }).catch(() => {});
}
