import path from 'node:path';
import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import { namesIn, type Storage } from '../../checkpoint/directory.ts';

/*
 * Where TensorBoard finds a job, by its namespace and name:
 *   <checkpoint.directory>/<namespace>/<job>/events.out.tfevents.<n>.<uid of the job>   the n-th start of the training
 *                                           /validation/events.out.tfevents.…           validation samples
 *                                     /<job>.2/…                                        a later job of the same name
 */

/** TensorBoard reads all files with `tfevents` in their names, in alphabetical order. */
const eventFile = /^events\.out\.tfevents\.(\d+)\.(.+)$/;

/**
 * The folder that TensorBoard names a job's run after. A job's name has no dots, so no two jobs mean the same folder.
 * Throws StorageError.
 */
export async function runFolder(
  directory: string,
  { namespace, name, uid }: Pick<WorkerConfig['job'], 'namespace' | 'name' | 'uid'>,
  storage: Storage,
): Promise<string> {
  for (let nth = 1; ; nth++) {
    const folder = path.join(directory, namespace, nth === 1 ? name : `${name}.${nth}`);
    const owners = (await namesIn(folder, storage)).flatMap((file) => eventFile.exec(file)?.[2] ?? []);
    if (owners.every((owner) => owner === uid)) return folder;
  }
}

/** Name of a new file that TensorBoard reads after those that `folder` has. Throws StorageError. */
export async function nextEventFile(folder: string, uid: string, storage: Storage): Promise<string> {
  const numbers = (await namesIn(folder, storage)).map((file) => Number(eventFile.exec(file)?.[1] ?? 0));
  const next = String(Math.max(0, ...numbers) + 1).padStart(6, '0');
  return path.join(folder, `events.out.tfevents.${next}.${uid}`);
}
