import { joinLocation } from '../io/storage/location.ts';
import type { Content, Storage } from '../io/storage/storage.ts';
import { failedTo } from '../io/storage/storage-error.ts';
import {
  type AttemptLocation,
  attemptDirectory,
  type CheckpointFile,
  checkpointName,
  extraMarkerName,
  listAttempts,
  listCheckpoints,
  resultName,
  throwIfFenced,
} from './job-directory.ts';
import { removeOrphans } from './shard-files.ts';

export interface WriteOptions extends AttemptLocation {
  /** Number of checkpoints to retain, across all attempts. */
  keep: number;
  /**
   * Old attempts whose number is higher than the current attempt's number. They exist if the job's status was lost,
   * because attempt numbers then restart at 1. `beginAttempt` returns this set.
   */
  later?: ReadonlySet<number>;
  /** Files that were corrupt when this attempt started. They do not count towards `keep`. */
  unusable?: ReadonlySet<string>;
  /** Whether the job's settings have not asked for this checkpoint. It does not count towards `keep`. */
  isExtra?: boolean;
  storage: Storage;
}

/**
 * Writes a checkpoint atomically, then removes the {@link superseded} files.
 * @param content output of encodeCheckpoint
 * @throws StorageError
 */
export async function writeCheckpoint(step: number, content: Content, options: WriteOptions): Promise<string> {
  const { storage, later = new Set<number>() } = options;
  const attemptPath = attemptDirectory(options);
  const file = joinLocation(attemptPath, checkpointName(step));
  await throwIfFenced(options, later, storage);
  const fail = failedTo(`write the checkpoint of step ${step}`, attemptPath);
  // The marker comes first, so that a crash cannot leave an extra checkpoint that would displace a regular one.
  if (options.isExtra) await storage.write(joinLocation(attemptPath, extraMarkerName(step)), []).catch(fail);
  await storage.write(file, content).catch(fail);
  // The checkpoint is already saved. Ignore errors in deleting old checkpoints, since leftovers only waste space.
  await prune({ ...options, step }).catch(() => {});
  return file;
}

/**
 * Returns the checkpoint files to delete after a write. The newest `keep` usable files stay, ordered by attempt and
 * then by step. An extra checkpoint does not count toward `keep`, and stays only while it is the newest of all. Files
 * with a higher step than `written` are neither deleted nor counted toward `keep`. They are corrupt or come from a
 * stale worker, so they must not displace good checkpoints.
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
  const newestFirst = good.toSorted((a, b) => b.attempt - a.attempt || b.step - a.step);
  const regular = newestFirst.filter(({ isExtra }) => !isExtra);
  const kept = new Set([newestFirst[0], ...regular.slice(0, keep)]);
  return past.filter((file) => !kept.has(file));
}

async function prune(options: WriteOptions & { step: number }): Promise<void> {
  const { storage, attempt, keep } = options;
  const files: CheckpointFile[] = [];
  for (const file of await listCheckpoints(options, storage)) {
    if ((await storage.stat(file.path))?.kind === 'file') files.push(file);
  }
  const old = new Set(superseded(files, options, keep, options.unusable));
  for (const { path: file } of old) await storage.remove(file).catch(() => {});
  const inUse = new Set(files.filter((file) => !old.has(file)).map((file) => file.attempt));
  for (const begun of await listAttempts(options, storage)) {
    const isOver = begun < attempt && !inUse.has(begun);
    const attemptPath = attemptDirectory({ ...options, attempt: begun });
    if (begun <= attempt) await removeOrphans(attemptPath, storage);
    if (begun !== attempt && !isOver) continue;
    await storage.abortWrites(attemptPath);
    if (!isOver) continue;
    await storage.remove(joinLocation(attemptPath, resultName)).catch(() => {});
    await storage.removeDirectory(attemptPath);
  }
}
