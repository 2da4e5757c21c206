import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import { listDirectory } from '../../checkpoint/file.ts';
import { joinLocation } from '../../storage/location.ts';
import type { Storage } from '../../storage/storage.ts';

/*
 * Layout of the TensorBoard logs in <checkpoint.directory>/<namespace>/:
 *   <job>/events.out.tfevents.<n>.<job UID>   the n-th start of the run
 *   <job>/validation/events.out.tfevents.…    validation metrics
 *   <job>.2/…                                 a later job with the same name
 */

/** TensorBoard reads all files with `tfevents` in their names, in alphabetical order. */
const eventFile = /^events\.out\.tfevents\.(\d+)\.(.+)$/;

/**
 * The TensorBoard run directory of a job. Job names contain no dots, so numeric suffixes cannot collide. Throws
 * StorageError.
 */
export async function runDirectory(
  directory: string,
  { namespace, name, uid }: Pick<WorkerConfig['job'], 'namespace' | 'name' | 'uid'>,
  storage: Storage,
): Promise<string> {
  for (let nth = 1; ; nth++) {
    const runPath = joinLocation(directory, namespace, nth === 1 ? name : `${name}.${nth}`);
    const owners = (await listDirectory(runPath, storage)).flatMap((file) => eventFile.exec(file)?.[2] ?? []);
    if (owners.every((owner) => owner === uid)) return runPath;
  }
}

/** Path of a new event file that sorts after all existing ones. Throws StorageError. */
export async function nextEventFile(runPath: string, uid: string, storage: Storage): Promise<string> {
  const numbers = (await listDirectory(runPath, storage)).map((file) => Number(eventFile.exec(file)?.[1] ?? 0));
  const next = String(Math.max(0, ...numbers) + 1).padStart(6, '0');
  return joinLocation(runPath, `events.out.tfevents.${next}.${uid}`);
}
