import path from 'node:path';
import { joinLocation } from '../io/storage/location.ts';
import { type ReadableFile, readBytes } from '../io/storage/readable-file.ts';
import type { Content, Storage } from '../io/storage/storage.ts';
import { failedTo } from '../io/storage/storage-error.ts';
import { modifiedMs, openFile, withFile } from './file.ts';
import { headBytes, type Layout, prefixBytes, withFrozenDigests } from './format.ts';
import { frozenName } from './frozen.ts';
import {
  attemptDirectory,
  bestName,
  type JobLocation,
  jobDirectory,
  keptBestName,
  listAttempts,
  throwIfFenced,
} from './job-directory.ts';
import { isOfFormat1 } from './migration.ts';
import { removeOrphans } from './shard-files.ts';
import { readLayout } from './tensor-file.ts';
import type { WriteOptions } from './write.ts';

/**
 * Writes the best model so far, and removes the best models of earlier attempts, except those of {@link keepBest}.
 * A best model has the file format of a checkpoint, but training never resumes from it.
 * @param content output of encodeCheckpoint
 * @throws StorageError
 */
export async function writeBest(content: Content, options: Omit<WriteOptions, 'keep'>): Promise<void> {
  const { storage, attempt, later = new Set<number>() } = options;
  const attemptPath = attemptDirectory(options);
  await throwIfFenced(options, later, storage);
  await storage.write(joinLocation(attemptPath, bestName), content).catch(failureIn(attemptPath));
  for (const other of await listAttempts(options, storage).catch(() => [])) {
    const isEarlier = other < attempt || later.has(other);
    const directory = attemptDirectory({ ...options, attempt: other });
    const remove = async () => {
      const isKept = (await modifiedMs(joinLocation(directory, keptBestName), storage)) !== undefined;
      if (!isKept) await storage.remove(joinLocation(directory, bestName));
    };
    if (isEarlier) await remove().catch(() => {});
    if (isEarlier || other === attempt) await removeOrphans(directory, storage).catch(() => {});
  }
}

/** Path of a job's best model from any attempt, or undefined. Throws StorageError if listing fails. */
export async function findBestModel(location: JobLocation, storage: Storage): Promise<string | undefined> {
  const attempts = await listAttempts(location, storage);
  for (const attempt of attempts.sort((a, b) => b - a)) {
    const file = joinLocation(attemptDirectory({ ...location, attempt }), bestName);
    if ((await modifiedMs(file, storage)) !== undefined) return file;
  }
  return undefined;
}

/** Like {@link findBestModel}, but also returns the model's step. The step is undefined if the file is corrupt. */
export async function inspectBestModel(
  location: JobLocation,
  storage: Storage,
): Promise<{ file: string; step: number | undefined } | undefined> {
  const file = await findBestModel(location, storage);
  if (file === undefined) return undefined;
  const layout = await withFile(file, storage, readLayout);
  return { file, step: layout.ok ? layout.value.step : undefined };
}

/**
 * Protects a job's best model from being removed by later attempts, and returns the model. Throws StorageError.
 * @param isOwn false for another job, whose files are never removed and may be read-only
 */
export async function keepBest(location: JobLocation, storage: Storage, isOwn: boolean) {
  const best = await inspectBestModel(location, storage);
  if (best?.step === undefined) return undefined;
  const note = Buffer.from(`${bestName} is kept, because later validations cannot be compared with its result.\n`);
  if (isOwn) await storage.write(joinLocation(best.file, '..', keptBestName), [note]).catch(failureIn(best.file));
  return best;
}

/** The size of one read while copying. On S3, a read of this size is split into concurrent requests. */
const copyBytes = 32 << 20;

/**
 * Copies `file`, which is a checkpoint or another job's best model, to this job's best model. Throws StorageError.
 * @param onProgress called with the bytes copied so far, unless the model is small
 */
export async function copyBest(
  file: string,
  options: Omit<WriteOptions, 'keep'>,
  onProgress?: (progress: { bytes: number; totalBytes: number }) => void,
): Promise<void> {
  const { storage } = options;
  const index = await openFile(file, storage);
  if (!index.ok) return;
  const layout = await readLayout(index);
  const directory = attemptDirectory(options);
  const shards = new Map<string, ReadableFile>();
  for (const { name } of layout.ok && path.dirname(file) !== directory ? (layout.value.shards ?? []) : []) {
    const shard = await openFile(joinLocation(file, '..', name), storage);
    if (!shard.ok) return;
    shards.set(name, shard);
  }
  const totalBytes = shards.values().reduce((sum, shard) => sum + shard.bytes, index.bytes);
  let bytes = 0;
  const reported = (source: ReadableFile): ReadableFile => ({
    bytes: source.bytes,
    read: (offset, target) => {
      // Cap the progress at the total, because a retried write reads the same bytes again.
      bytes = Math.min(totalBytes, bytes + target.length);
      if (totalBytes > copyBytes) onProgress?.({ bytes, totalBytes });
      return source.read(offset, target);
    },
  });
  for (const [name, shard] of shards)
    await storage.write(joinLocation(directory, name), contentOf(reported(shard))).catch(failureIn(directory));
  if (layout.ok && isOfFormat1(layout.value)) await copyFrozen(file, layout.value, options);
  await writeBest(contentOf(reported(index)), options);
}

/** A best model of format 1 needs its own frozen weights, because this job may name or split them differently. */
async function copyFrozen(best: string, { frozen }: Layout, options: Omit<WriteOptions, 'keep'>): Promise<void> {
  const { storage } = options;
  const directory = jobDirectory(options);
  const name = frozenName(frozen);
  const source = joinLocation(best, '../..', name);
  if (frozen.length === 0 || source === joinLocation(directory, name)) return;
  const layout = await withFile(source, storage, readLayout);
  if (!layout.ok) return;
  for (const each of [...(layout.value.shards ?? []).map((shard) => shard.name), name]) {
    const copy = (file: ReadableFile) => storage.write(joinLocation(directory, each), contentOf(file));
    await withFile(joinLocation(source, '..', each), storage, copy).catch(failureIn(directory));
  }
}

const failureIn = (directory: string) => failedTo('write the best model', directory);

/**
 * Rewrites the digests of the frozen weights in a best model that {@link copyBest} copied from another job. Both jobs
 * have the same frozen weights, but the digests differ if the jobs have different numbers of shards.
 * @param digests this job's digests, by weight name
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
    if (!layout.ok || isOfFormat1(layout.value)) return;
    if (layout.value.frozen.every(({ name, sha256 }) => digests.get(name) === sha256)) return;
    const old = await readBytes(source, 0, headBytes(await readBytes(source, 0, prefixBytes)));
    const content = contentOf(source, old.length, withFrozenDigests(old, layout.value, digests));
    await storage.write(file, content).catch(failureIn(path.dirname(file)));
  });
}

function contentOf(source: ReadableFile, offset = 0, header?: Uint8Array): Content {
  async function* chunks() {
    if (header !== undefined) yield header;
    for (let at = offset; at < source.bytes; at += copyBytes)
      yield await readBytes(source, at, Math.min(copyBytes, source.bytes - at));
  }
  return { maxBytes: (header?.length ?? 0) + source.bytes - offset, chunks };
}
