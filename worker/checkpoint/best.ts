import path from 'node:path';
import { joinLocation } from '../storage/location.ts';
import type { Content, Storage } from '../storage/storage.ts';
import { storageError } from '../storage/storage-error.ts';
import { modifiedMs, openFile, type ReadableFile, readBytes, withFile } from './file.ts';
import { headBytes, prefixBytes, withFrozenDigests } from './format.ts';
import { type AttemptLocation, attemptDirectory, bestName, listAttempts, throwIfFenced } from './job-directory.ts';
import { removeOrphans } from './shard-files.ts';
import { readLayout } from './tensor-file.ts';
import type { WriteOptions } from './write.ts';

/**
 * Writes the best model so far, replacing that of this or any earlier attempt. It does not count as a checkpoint.
 * @param content output of encodeCheckpoint
 * @throws StorageError
 */
export async function writeBest(content: Content, options: Omit<WriteOptions, 'keep'>): Promise<void> {
  const { storage, attempt, later = new Set<number>() } = options;
  const attemptPath = attemptDirectory(options);
  try {
    await throwIfFenced(options, later, storage);
    await storage.write(joinLocation(attemptPath, bestName), content);
  } catch (cause) {
    throw storageError(attemptPath, 'write the best model', cause);
  }
  for (const other of await listAttempts(options, storage).catch(() => [])) {
    const isEarlier = other < attempt || later.has(other);
    const directory = attemptDirectory({ ...options, attempt: other });
    if (isEarlier) await storage.remove(joinLocation(directory, bestName)).catch(() => {});
    if (isEarlier || other === attempt) await removeOrphans(directory, storage).catch(() => {});
  }
}

/** Path of a job's best model from any attempt, or undefined. Throws StorageError if listing fails. */
export async function findBestModel(
  location: Pick<AttemptLocation, 'directory' | 'jobUid'>,
  storage: Storage,
): Promise<string | undefined> {
  const attempts = await listAttempts(location, storage);
  for (const attempt of attempts.sort((a, b) => b - a)) {
    const file = joinLocation(attemptDirectory({ ...location, attempt }), bestName);
    if ((await modifiedMs(file, storage)) !== undefined) return file;
  }
  return undefined;
}

/** Like {@link findBestModel}, with the model's step. That is undefined if the file is corrupt. */
export async function inspectBestModel(
  location: Pick<AttemptLocation, 'directory' | 'jobUid'>,
  storage: Storage,
): Promise<{ file: string; step: number | undefined } | undefined> {
  const file = await findBestModel(location, storage);
  if (file === undefined) return undefined;
  const layout = await withFile(file, storage, readLayout);
  return { file, step: layout.ok ? layout.value.step : undefined };
}

const copyBytes = 8 << 20;

/** Makes another job's best model, or a checkpoint, the best model of this job. Throws StorageError. */
export async function copyBest(file: string, options: Omit<WriteOptions, 'keep'>): Promise<void> {
  const { storage } = options;
  const source = await openFile(file, storage);
  if (!source.ok) return;
  const [layout, directory] = [await readLayout(source), attemptDirectory(options)];
  const shards = layout.ok && path.dirname(file) !== directory ? (layout.value.shards ?? []) : [];
  for (const { name } of shards) {
    const shard = await openFile(joinLocation(file, '..', name), storage);
    if (!shard.ok) return;
    await storage.write(joinLocation(directory, name), contentOf(shard)).catch((cause: unknown) => {
      throw storageError(directory, 'write the best model', cause);
    });
  }
  await writeBest(contentOf(source), options);
}

/**
 * Makes a best model that {@link copyBest} has taken from another job refer to the frozen weights of this job. Their
 * values are the same, but their digests depend on the number of shards.
 * @param digests by the name of the weight
 * @throws StorageError
 */
export async function relinkBest(
  digests: ReadonlyMap<string, string>,
  options: Omit<WriteOptions, 'keep'>,
): Promise<void> {
  const { storage } = options;
  const file = await findBestModel(options, storage);
  if (file === undefined) return;
  await withFile(file, storage, async (source) => {
    const layout = await readLayout(source);
    if (!layout.ok || layout.value.frozen.every(({ name, sha256 }) => digests.get(name) === sha256)) return;
    const old = await readBytes(source, 0, headBytes(await readBytes(source, 0, prefixBytes)));
    const content = contentOf(source, old.length, withFrozenDigests(old, layout.value, digests));
    await storage.write(file, content).catch((cause: unknown) => {
      throw storageError(path.dirname(file), 'write the best model', cause);
    });
  });
}

/** The bytes of `source` from `offset` on, after `header`. */
function contentOf(source: ReadableFile, offset = 0, header?: Uint8Array): Content {
  return async function* chunks() {
    if (header !== undefined) yield header;
    for (let at = offset; at < source.bytes; at += copyBytes)
      yield await readBytes(source, at, Math.min(copyBytes, source.bytes - at));
  };
}
