import path from 'node:path';
import { codeOf, ensureDirectory, listDirectory, type Storage, StorageError, storageError } from './directory.ts';
import { syncDirectory, writeAtomically } from './file.ts';
import { startError } from './preflight.ts';

/*
 * Layout of <checkpoint.directory>/<job UID>/:
 *   job.json                       identifies the job, for users and for resumeFrom
 *   <attempt>/step-N.safetensors   checkpoints
 *   <attempt>/best.safetensors     the model with the best validation result
 *   <attempt>/result.json          the result of a finished run
 *
 * Each attempt writes only to its own directory, since a worker on a lost node may keep writing after the next attempt
 * has started. Exported models (rank/saver.ts) and TensorBoard logs (rank/tensorboard) are stored next to the jobs.
 */

/** Identifies the checkpoint directory of an attempt. */
export interface AttemptLocation {
  /** checkpoint.directory. */
  directory: string;
  jobUid: string;
  attempt: number;
}

export interface CheckpointFile {
  path: string;
  attempt: number;
  /** Taken from the file's name. */
  step: number;
}

export function jobDirectory({ directory, jobUid }: Pick<AttemptLocation, 'directory' | 'jobUid'>): string {
  return path.join(directory, jobUid);
}

export function attemptDirectory(location: AttemptLocation): string {
  return path.join(jobDirectory(location), String(location.attempt));
}

export const jobFileName = 'job.json';
export const resultName = 'result.json';
export const bestName = 'best.safetensors';

/** Name of the checkpoint after `step` steps. */
export function checkpointName(step: number): string {
  return `step-${step}.safetensors`;
}

/** Attempt numbers that have a directory. */
export async function listAttempts(
  location: Pick<AttemptLocation, 'directory' | 'jobUid'>,
  storage: Storage,
): Promise<number[]> {
  const names = await listDirectory(jobDirectory(location), storage);
  return names.filter((name) => /^[1-9]\d{0,9}$/.test(name)).map(Number);
}

/** All files of a job that are named like checkpoints, from every attempt. Their content is not checked. */
export async function listCheckpoints(
  location: Pick<AttemptLocation, 'directory' | 'jobUid'>,
  storage: Storage,
): Promise<CheckpointFile[]> {
  const found: CheckpointFile[] = [];
  for (const attempt of await listAttempts(location, storage)) {
    const attemptPath = attemptDirectory({ ...location, attempt });
    for (const name of await storage.readdir(attemptPath).catch(ignoreMissingDirectory)) {
      const step = /^step-(0|[1-9]\d{0,14})\.safetensors$/.exec(name)?.[1];
      if (step !== undefined) found.push({ path: path.join(attemptPath, name), attempt, step: Number(step) });
    }
  }
  return found;
}

/** Treats a regular file with an attempt's name, or a concurrently removed directory, as empty. */
function ignoreMissingDirectory(error: unknown): string[] {
  if (['ENOENT', 'ENOTDIR'].includes(codeOf(error) ?? '')) return [];
  throw error;
}

/** Temporary files left by interrupted writes. */
export function temporaryFiles(names: readonly string[]): string[] {
  return names.filter((name) => /^(step-\d+\.safetensors|best\.safetensors|result\.json)\.[0-9a-f-]+\.new$/.test(name));
}

/**
 * Higher-numbered attempts that already have a directory. They exist if the job's status was lost, because numbering
 * then restarts at 1.
 */
type LaterAttempts = ReadonlySet<number>;

/**
 * Creates the directory of a new attempt, which fences writers of earlier attempts, and writes `jobInfo` to job.json.
 * Throws StorageError, so that an unwritable directory is reported before training starts.
 */
export async function beginAttempt(
  location: AttemptLocation,
  jobInfo: object,
  processId: string,
  storage: Storage,
): Promise<LaterAttempts> {
  const { directory, attempt } = location;
  const attemptPath = attemptDirectory(location);
  const existed = await storage.lstat(jobDirectory(location)).then(
    () => true,
    () => false,
  );
  try {
    await ensureDirectory(attemptPath, storage);
    const text = Buffer.from(`${JSON.stringify(jobInfo, null, 2)}\n`);
    await writeAtomically(path.join(jobDirectory(location), jobFileName), [text], processId, storage);
    await syncDirectory(directory, storage);
    return new Set((await listAttempts(location, storage)).filter((other) => other > attempt));
  } catch (cause) {
    throw startError(storageError(attemptPath, 'store checkpoints', cause), existed);
  }
}

/** Throws StorageError if a later attempt has started. Ignores those in `before`, which predate this attempt. */
export async function throwIfFenced(location: AttemptLocation, before: LaterAttempts, storage: Storage): Promise<void> {
  const { attempt } = location;
  const next = (await listAttempts(location, storage)).find((other) => other > attempt && !before.has(other));
  if (next === undefined) return;
  throw new StorageError('fenced', `attempt ${attempt} is over: attempt ${next} writes the checkpoints now`);
}
