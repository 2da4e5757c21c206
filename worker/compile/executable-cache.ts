import { createHash, randomUUID } from 'node:crypto';
import { mkdir, readdir, readFile, rm, stat, utimes, writeFile } from 'node:fs/promises';
import path from 'node:path';
import { withFile } from '../checkpoint/file.ts';
import type { ExecutableStore } from '../engine/engine.ts';
import { cacheRoot } from '../install/cache.ts';
import { createByRename } from '../io/create-once.ts';
import { isS3, joinLocation } from '../io/storage/location.ts';
import { defaultStorage } from '../io/storage/open-storage.ts';
import { readBytes } from '../io/storage/readable-file.ts';
import type { Storage } from '../io/storage/storage.ts';
import { codeOf } from '../io/storage/storage-error.ts';

const checksumBytes = 32;

/** Matches the names of cache entries and their temporary files. Eviction ignores all other files. */
const ownFile = /^[0-9a-f]{64}\.xla(\.[0-9a-f-]+\.tmp)?$/;

export const defaultCacheDirectory = (env: NodeJS.ProcessEnv) => cacheRoot(env, 'executables');

/** Prepends a SHA-256 checksum to the executable, because loading a corrupt executable can make XLA abort. */
export function withChecksum(key: string, executable: Uint8Array): Buffer {
  return Buffer.concat([checksum(key, executable), executable]);
}

/** The inverse of {@link withChecksum}. Returns undefined if the checksum does not match. */
export function verifyChecksum(key: string, entry: Uint8Array): Uint8Array | undefined {
  const executable = entry.subarray(checksumBytes);
  return checksum(key, executable).equals(entry.subarray(0, checksumBytes)) ? executable : undefined;
}

function checksum(key: string, executable: Uint8Array): Buffer {
  return createHash('sha256').update(key).update(executable).digest();
}

interface Entries {
  /** Undefined if the file is absent. */
  read(file: string): Promise<Uint8Array | undefined>;
  write(file: string, entry: Uint8Array): Promise<void>;
}

/**
 * A compilation cache with one file per executable. `directory` is a path or an S3 URL, and processes may share it.
 * @param warn called for each corrupt entry, and for the first I/O error
 * @param maxBytes above this size, a local cache evicts its least recently used entries
 */
export function openExecutableCache(
  directory: string,
  warn: (message: string) => void,
  { maxBytes = 256 * 2 ** 20, storage = defaultStorage }: { maxBytes?: number; storage?: Storage } = {},
): ExecutableStore {
  const entries = isS3(directory) ? inObjectStore(directory, storage) : inDirectory(directory, maxBytes);
  const fileOf = (key: string) => joinLocation(directory, `${key}.xla`);
  let hasFailed = false;
  const attempt = async <T>(verb: string, operation: () => Promise<T>) => {
    // After an error, stop using an S3 cache, because S3 retries delay startup. Keep using a local cache, because a
    // directory that cannot be written may still be readable.
    if (hasFailed && isS3(directory)) return undefined;
    return await operation().catch(({ message }: Error) => {
      if (!hasFailed)
        warn(`cannot ${verb} the compilation cache ${directory}, so each start compiles again: ${message}`);
      hasFailed = true;
      return undefined;
    });
  };
  return {
    async get(key) {
      const entry = await attempt('read', () => entries.read(fileOf(key)));
      const executable = entry && verifyChecksum(key, entry);
      if (entry && !executable) warn(`${fileOf(key)} in the compilation cache is corrupt and is compiled again`);
      return executable;
    },
    put: (key, executable) => attempt('write', () => entries.write(fileOf(key), withChecksum(key, executable))),
  };
}

function inObjectStore(directory: string, storage: Storage): Entries {
  let aborting: Promise<void> | undefined;
  return {
    async read(file) {
      const entry = await withFile(file, storage, readBytes);
      return entry instanceof Uint8Array ? entry : undefined;
    },
    async write(file, entry) {
      aborting ??= storage.abortWrites(directory).catch(() => {});
      await aborting;
      await storage.write(file, [entry]);
    },
  };
}

/**
 * Bypasses `Storage` and uses the file system directly. This keeps a read safe while another process replaces the file.
 * It also lets each read update the file's mtime, which eviction uses to find the least recently used entries.
 */
function inDirectory(directory: string, maxBytes: number): Entries {
  return {
    async read(file) {
      await utimes(file, new Date(), new Date()).catch(() => {});
      return await readFile(file).catch((error: unknown) =>
        codeOf(error) === 'ENOENT' ? undefined : Promise.reject(error),
      );
    },
    async write(file, entry) {
      await mkdir(directory, { recursive: true });
      await evict(directory, maxBytes - entry.length);
      // No fsync: the checksum detects an entry that a crash truncated.
      await createByRename(file, `${file}.${randomUUID()}.tmp`, Date.now, (temporary) => writeFile(temporary, entry));
    },
  };
}

async function evict(directory: string, maxBytes: number): Promise<void> {
  const names = (await readdir(directory)).filter((name) => ownFile.test(name));
  const entries = await Promise.all(
    names.map(async (name) => {
      const file = path.join(directory, name);
      // Another process may have renamed or evicted the file.
      const stats = await stat(file).catch(() => undefined);
      return stats === undefined ? [] : [{ file, bytes: stats.size, usedMs: stats.mtimeMs }];
    }),
  );
  let totalBytes = 0;
  for (const { file, bytes } of entries.flat().sort((a, b) => b.usedMs - a.usedMs)) {
    totalBytes += bytes;
    if (totalBytes > maxBytes) await rm(file, { force: true });
  }
}
