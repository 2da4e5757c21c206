import { constants, type Stats } from 'node:fs';
import type { FileHandle } from 'node:fs/promises';
import path from 'node:path';
import type { z } from 'zod';
import { codeOf, type Storage } from './directory.ts';

/** A file that cannot be used, and why. */
export interface UnusableFile {
  ok: false;
  reason: string;
  /** The file was removed after its directory was listed. */
  isGone?: boolean;
}

/** Creates a new file: never follows a link, never overwrites. */
export const createFlags = constants.O_WRONLY | constants.O_CREAT | constants.O_EXCL | constants.O_NOFOLLOW;
/** O_NONBLOCK: if a pipe has replaced the file since it was checked, opening it does not wait for a writer. */
const readFlags = constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK;

/**
 * Opens a regular file, passes it to `read` and closes it. Rejects pipes and devices: a pipe could block forever, and
 * opening a device may have side effects.
 */
export async function withFile<T>(
  file: string,
  storage: Storage,
  read: (handle: FileHandle, bytes: number) => Promise<T>,
): Promise<T | UnusableFile> {
  try {
    const stats = await storage.lstat(file);
    if (!stats.isFile()) return { ok: false, reason: `it is ${kindOf(stats)}, not a file` };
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

/** Reads up to `length` bytes at offset `at`. Returns fewer only at end of file. */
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
 * Writes a file atomically and durably: temporary file, fsync, rename, fsync of the directory. A directory at the
 * target path is renamed rather than deleted, since it may contain user data.
 * @param processId unique per process, so that temporary files do not collide
 */
export async function writeAtomically(
  file: string,
  chunks: readonly Uint8Array[],
  processId: string,
  storage: Storage,
): Promise<void> {
  const temporary = `${file}.${processId}.new`;
  try {
    await moveDirectoryAside(temporary, processId, storage);
    await storage.rm(temporary, { force: true });
    const handle = await storage.open(temporary, createFlags, 0o644);
    try {
      for (const chunk of chunks) await writeAll(handle, chunk);
      await handle.sync();
    } finally {
      await handle.close();
    }
    await moveDirectoryAside(file, processId, storage);
    await storage.rename(temporary, file);
  } catch (error) {
    await storage.rm(temporary, { force: true }).catch(() => {});
    throw error;
  }
  await syncDirectory(path.dirname(file), storage);
}

/** Writes all of `chunk` at offset `start`, or at the current file position. */
export async function writeAll(handle: FileHandle, chunk: Uint8Array, start?: number): Promise<void> {
  for (let at = 0; at < chunk.length; ) {
    const location = start === undefined ? null : start + at;
    const { bytesWritten } = await handle.write(chunk, at, chunk.length - at, location);
    at += bytesWritten;
  }
}

async function moveDirectoryAside(path: string, processId: string, storage: Storage): Promise<void> {
  const stats = await storage.lstat(path).catch(() => undefined);
  if (stats?.isDirectory() === true) await storage.rename(path, `${path}.${processId}.moved`);
}

/** Makes creations, renames and removals in a directory durable. */
export async function syncDirectory(directory: string, storage: Storage): Promise<void> {
  const handle = await storage.open(directory, constants.O_RDONLY | constants.O_DIRECTORY);
  try {
    await handle.sync();
  } finally {
    await handle.close();
  }
}

function kindOf(stats: Stats): string {
  if (stats.isSymbolicLink()) return 'a link';
  if (stats.isDirectory()) return 'a directory';
  if (stats.isFIFO()) return 'a pipe';
  return stats.isSocket() ? 'a socket' : 'a device';
}
