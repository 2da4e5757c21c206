import { join } from 'node:path';
import { privatePageName, rowResultsName } from '../checkpoint/job-directory.ts';
import { joinLocation } from '../io/storage/location.ts';
import { defaultStorage } from '../io/storage/open-storage.ts';
import { failedTo, StorageError, storageError } from '../io/storage/storage-error.ts';
import type { RemoteFiles } from './model.ts';

/** A job's own directory has this file once the job has written its results. */
export const reportName = privatePageName;

/** The files on this machine and in S3. */
export const storedFiles: RemoteFiles = {
  sizeOf: async (file) => (await defaultStorage.stat(file).catch(failedTo('read the results', file)))?.bytes,
  async read(file, offset, bytes) {
    const target = new Uint8Array(bytes);
    const length = await defaultStorage.read(file, offset, target).catch(failedTo('read the results', file));
    return target.subarray(0, length);
  },
};

const rangeBytes = 8 << 20;

/**
 * Copies the private files in a job's own directory to the local directory `target`, in place of earlier copies.
 * @returns the copies. If there are none, nothing has changed.
 * @throws StorageError
 */
export async function copyResults(directory: string, files: RemoteFiles, target: string): Promise<string[]> {
  const copied: string[] = [];
  // A job writes its report last, so the report shows that the results are complete.
  for (const name of [reportName, rowResultsName]) {
    const [from, to] = [joinLocation(directory, name), join(target, name)];
    const maxBytes = await files.sizeOf(from);
    if (maxBytes === undefined && copied.length === 0) break;
    const copying =
      maxBytes === undefined
        ? defaultStorage.remove(to)
        : defaultStorage.write(to, { maxBytes, chunks: () => rangesOf(files, from, maxBytes) });
    await copying.catch((cause: unknown) => {
      throw storageError(target, `store a copy of ${from}`, cause, '--output');
    });
    if (maxBytes !== undefined) copied.push(to);
  }
  return copied;
}

async function* rangesOf(files: RemoteFiles, file: string, bytes: number): AsyncGenerator<Uint8Array> {
  for (let offset = 0; offset < bytes; offset += rangeBytes) {
    const length = Math.min(rangeBytes, bytes - offset);
    const range = await files.read(file, offset, length).catch((cause: Error) => {
      throw new StorageError('failed', cause.message, cause);
    });
    if (range.length < length) throw new StorageError('failed', `${file} has changed while it was copied; try again`);
    yield range;
  }
}
