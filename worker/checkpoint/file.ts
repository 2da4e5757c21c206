import { constants, type Stats } from 'node:fs';
import type { FileHandle } from 'node:fs/promises';
import path from 'node:path';
import type { z } from 'zod';
import { codeOf, type Storage } from './directory.ts';

/** A file that cannot be used, and why. */
export interface Unusable {
  ok: false;
  reason: string;
  /** The file was removed after its folder was listed. */
  isGone?: boolean;
}

/** Creates a new file: never follows a link, never overwrites. */
export const createFlags = constants.O_WRONLY | constants.O_CREAT | constants.O_EXCL | constants.O_NOFOLLOW;
/** O_NONBLOCK: if a pipe has replaced the file since it was checked, opening it does not wait for a writer. */
const readFlags = constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK;

/**
 * Opens a regular file, passes it to `read` and closes it. Pipes and devices are not opened: a pipe would wait for a
 * writer for ever, and opening a device may have side effects.
 */
export async function withFile<T>(
  file: string,
  storage: Storage,
  read: (handle: FileHandle, bytes: number) => Promise<T>,
): Promise<T | Unusable> {
  try {
    const there = await storage.lstat(file);
    if (!there.isFile()) return { ok: false, reason: `it is ${kindOf(there)}, not a file` };
    const handle = await storage.open(file, readFlags);
    try {
      const opened = await handle.stat();
      if (!opened.isFile()) return { ok: false, reason: `it is ${kindOf(opened)}, not a file` };
      return await read(handle, opened.size);
    } finally {
      await handle.close();
    }
  } catch (error) {
    const code = codeOf(error);
    return { ok: false, reason: `it cannot be read (${code ?? String(error)})`, isGone: code === 'ENOENT' };
  }
}

/** Reads `length` bytes from `at`, or fewer where the file ends before. */
export async function readBytes(handle: FileHandle, at: number, length: number): Promise<Buffer> {
  const bytes = Buffer.alloc(length);
  let done = 0;
  while (done < length) {
    const { bytesRead } = await handle.read(bytes, done, Math.min(length - done, 8 << 20), at + done);
    if (bytesRead === 0) break;
    done += bytesRead;
  }
  return bytes.subarray(0, done);
}

const maxJsonBytes = 16 << 20;

/** Reads a JSON file; undefined if it is missing, unreadable, or does not match `schema`. */
export async function readJson<T>(file: string, schema: z.ZodType<T>, storage: Storage): Promise<T | undefined> {
  const text = await withFile(file, storage, async (handle, bytes) =>
    bytes > maxJsonBytes ? '' : (await readBytes(handle, 0, bytes)).toString('utf8'),
  );
  if (typeof text !== 'string') return undefined;
  try {
    return schema.safeParse(JSON.parse(text)).data;
  } catch {
    return undefined;
  }
}

/**
 * Writes a file so that a crash at any moment leaves either the old one or the new one: temporary file, fsync, rename,
 * fsync of the folder. A folder in the place of the file is renamed, not deleted, since it may hold somebody's work.
 * @param mark unique to this process, so that no two processes share a temporary file
 */
export async function writeWhole(
  file: string,
  chunks: readonly Uint8Array[],
  mark: string,
  storage: Storage,
): Promise<void> {
  const temporary = `${file}.${mark}.new`;
  try {
    await moveFolder(temporary, mark, storage);
    await storage.rm(temporary, { force: true });
    const handle = await storage.open(temporary, createFlags, 0o644);
    try {
      for (const chunk of chunks) await writeAll(handle, chunk);
      await handle.sync();
    } finally {
      await handle.close();
    }
    await moveFolder(file, mark, storage);
    await storage.rename(temporary, file);
  } catch (error) {
    await storage.rm(temporary, { force: true }).catch(() => {});
    throw error;
  }
  await syncFolder(path.dirname(file), storage);
}

/** Writes all of `chunk`, at byte `start` of the file or where the last write ended. */
export async function writeAll(handle: FileHandle, chunk: Uint8Array, start?: number): Promise<void> {
  for (let at = 0; at < chunk.length; ) {
    const place = start === undefined ? null : start + at;
    const { bytesWritten } = await handle.write(chunk, at, chunk.length - at, place);
    at += bytesWritten;
  }
}

async function moveFolder(path: string, mark: string, storage: Storage): Promise<void> {
  const there = await storage.lstat(path).catch(() => undefined);
  if (there?.isDirectory() === true) await storage.rename(path, `${path}.${mark}.moved`);
}

/** Makes creations, renames and removals in a folder durable. */
export async function syncFolder(folder: string, storage: Storage): Promise<void> {
  const handle = await storage.open(folder, constants.O_RDONLY | constants.O_DIRECTORY);
  try {
    await handle.sync();
  } finally {
    await handle.close();
  }
}

function kindOf(there: Stats): string {
  if (there.isSymbolicLink()) return 'a link';
  if (there.isDirectory()) return 'a folder';
  if (there.isFIFO()) return 'a pipe';
  return there.isSocket() ? 'a socket' : 'a device';
}
