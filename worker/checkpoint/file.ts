import path from 'node:path';
import type { z } from 'zod';
import { parseBoundedJson } from '../io/json.ts';
import { type ReadableFile, readBytes } from '../io/storage/readable-file.ts';
import type { FileAccess, Storage } from '../io/storage/storage.ts';
import { failedTo, isAbsent } from '../io/storage/storage-error.ts';

/** The result for a file that is absent or corrupt. If the storage is unavailable, a StorageError is thrown instead. */
export interface UnusableFile {
  ok: false;
  reason: string;
  /** The file was removed after its directory was listed. */
  isGone?: boolean;
}

/**
 * Opens a regular file or an S3 object. The result need not be closed. Pipes and devices are reported as unusable,
 * because a pipe could block forever, and opening a device may have side effects.
 * @throws StorageError if the storage is unavailable
 */
export async function openFile(
  file: string,
  storage: FileAccess,
): Promise<({ ok: true } & ReadableFile) | UnusableFile> {
  const fail = failedTo(`read ${path.basename(file)}`, path.dirname(file));
  const entry = await storage.stat(file).catch(fail);
  if (entry === undefined) return gone;
  if (entry.kind !== 'file') return { ok: false, reason: `it is a ${entry.kind}, not a file` };
  return { ok: true, bytes: entry.bytes, read: (offset, target) => storage.read(file, offset, target).catch(fail) };
}

const gone: UnusableFile = { ok: false, reason: 'it does not exist', isGone: true };

/** Opens `file` and passes it to `read`. If the file is removed during the read, returns an {@link UnusableFile}. */
export async function withFile<T>(
  file: string,
  storage: FileAccess,
  read: (opened: ReadableFile) => Promise<T>,
): Promise<T | UnusableFile> {
  const opened = await openFile(file, storage);
  try {
    return opened.ok ? await read(opened) : opened;
  } catch (error) {
    if (isAbsent(error)) return gone;
    throw error;
  }
}

const maxJsonBytes = 16 << 20;

/** Reads a JSON file; undefined if it is absent or does not match `schema`. Throws StorageError. */
export async function readJson<T>(file: string, schema: z.ZodType<T>, storage: FileAccess): Promise<T | undefined> {
  const text = await withFile(file, storage, async (opened) =>
    opened.bytes > maxJsonBytes ? '' : (await readBytes(opened)).toString('utf8'),
  );
  if (typeof text !== 'string') return undefined;
  try {
    return schema.safeParse(parseBoundedJson(text)).data;
  } catch {
    return undefined;
  }
}

/** Lists a directory. Returns [] if it is absent. Throws StorageError. */
export async function listDirectory(directory: string, storage: Storage): Promise<string[]> {
  return await storage.list(directory).catch(failedTo('look for checkpoints', directory));
}

/** The mtime of a regular file, or undefined if there is none. Throws StorageError. */
export async function modifiedMs(file: string, storage: Storage): Promise<number | undefined> {
  const entry = await storage.stat(file).catch(failedTo(`look for ${path.basename(file)}`, path.dirname(file)));
  return entry?.kind === 'file' ? entry.modifiedMs : undefined;
}
