import path from 'node:path';
import { codeOf, makeFolder, namesIn, type Storage, StorageError, storageError } from './directory.ts';
import { syncFolder, writeWhole } from './file.ts';
import { startError } from './start.ts';

/*
 * Where checkpoints lie:
 *   <checkpoint.directory>/<uid of the job>/job.json              names the job, for people and for resumeFrom
 *                                          /<attempt>/step-N.safetensors
 *                                          /<attempt>/best.safetensors  the model that did best on validation samples
 *                                          /<attempt>/result.json  how the training ended, beside its last checkpoint
 * Trained models are in <checkpoint.directory>/models (saver.ts), curves for TensorBoard in folders named after namespaces (tensorboard/run-folder.ts).
 * An attempt writes into its own folder only: a worker on a lost node may go on writing after the next attempt has begun.
 */

/** An attempt of a job, and where checkpoints go. */
export interface Place {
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

export function jobFolder({ directory, jobUid }: Pick<Place, 'directory' | 'jobUid'>): string {
  return path.join(directory, jobUid);
}

export function attemptFolder(place: Place): string {
  return path.join(jobFolder(place), String(place.attempt));
}

export const jobFileName = 'job.json';
export const resultName = 'result.json';
export const bestName = 'best.safetensors';

/** Name of the checkpoint after `step` steps. */
export function checkpointName(step: number): string {
  return `step-${step}.safetensors`;
}

/** The attempts of a job that have a folder. */
export async function attemptsOf(place: Pick<Place, 'directory' | 'jobUid'>, storage: Storage): Promise<number[]> {
  const names = await namesIn(jobFolder(place), storage);
  return names.filter((name) => /^[1-9]\d{0,9}$/.test(name)).map(Number);
}

/** All files of a job that are named like checkpoints, from every attempt. Their content is not checked. */
export async function checkpointsOf(
  place: Pick<Place, 'directory' | 'jobUid'>,
  storage: Storage,
): Promise<CheckpointFile[]> {
  const found: CheckpointFile[] = [];
  for (const attempt of await attemptsOf(place, storage)) {
    const folder = attemptFolder({ ...place, attempt });
    for (const name of await storage.readdir(folder).catch(namesOfNoFolder)) {
      const step = /^step-(0|[1-9]\d{0,14})\.safetensors$/.exec(name)?.[1];
      if (step !== undefined) found.push({ path: path.join(folder, name), attempt, step: Number(step) });
    }
  }
  return found;
}

/** A file that is named like an attempt, or a folder that was removed after it was listed, holds no checkpoints. */
function namesOfNoFolder(error: unknown): string[] {
  if (['ENOENT', 'ENOTDIR'].includes(codeOf(error) ?? '')) return [];
  throw error;
}

/** Temporary files that interrupted writes have left. */
export function leftovers(names: readonly string[]): string[] {
  return names.filter((name) => /^(step-\d+\.safetensors|best\.safetensors|result\.json)\.[0-9a-f-]+\.new$/.test(name));
}

/**
 * Attempts with a higher number that have a folder already. A job has some if its status was lost, since its attempts are
 * then numbered from 1 again.
 */
type Later = ReadonlySet<number>;

/**
 * Creates the folder of a new attempt and writes `about` into job.json. A worker of an earlier attempt that finds this folder
 * stops writing. Throws StorageError, so that a directory that cannot be written is reported before the training starts.
 */
export async function beginAttempt(place: Place, about: object, mark: string, storage: Storage): Promise<Later> {
  const { directory, attempt } = place;
  const folder = attemptFolder(place);
  const wasThere = await storage.lstat(jobFolder(place)).then(
    () => true,
    () => false,
  );
  try {
    await makeFolder(folder, storage);
    const text = Buffer.from(`${JSON.stringify(about, null, 2)}\n`);
    await writeWhole(path.join(jobFolder(place), jobFileName), [text], mark, storage);
    await syncFolder(directory, storage);
    return new Set((await attemptsOf(place, storage)).filter((other) => other > attempt));
  } catch (cause) {
    throw startError(storageError(folder, 'keep checkpoints', cause), wasThere);
  }
}

/** Throws a StorageError if a later attempt has begun; those in `before` had their folder when this attempt began. */
export async function refuseIfOver(place: Place, before: Later, storage: Storage): Promise<void> {
  const { attempt } = place;
  const next = (await attemptsOf(place, storage)).find((other) => other > attempt && !before.has(other));
  if (next === undefined) return;
  throw new StorageError('fenced', `attempt ${attempt} is over: attempt ${next} writes the checkpoints now`);
}
