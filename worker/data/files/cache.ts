import { randomUUID } from 'node:crypto';
import {
  accessSync,
  constants,
  createReadStream,
  lstatSync,
  mkdirSync,
  readdirSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { crc32 } from 'node:zlib';
import { z } from 'zod';
import { DataUnavailableError } from '../../errors/data-unavailable.ts';
import { ProgramError } from '../../errors/program-error.ts';
import { cacheRoot } from '../../install/cache.ts';
import { createByRename, createOnce, removeOlder, staleTemporaryMs, touch } from '../../io/create-once.ts';

const unusedEntryMs = 30 * 24 * 3_600_000;

/** Returns the user's cache directory. If it is read-only, as is usual in a pod, returns a temporary directory. */
export function tokenCacheDirectory(env: Readonly<Record<string, string | undefined>>): string {
  const preferred = env['HAYATE_TOKEN_CACHE'] || join(cacheRoot(env), '../tokens');
  try {
    mkdirSync(preferred, { recursive: true, mode: 0o700 });
    accessSync(preferred, constants.W_OK);
    return preferred;
  } catch (error) {
    if (env['HAYATE_TOKEN_CACHE']) throw error;
    const fallback = join(env['TMPDIR'] || tmpdir(), `hayate-tokens-${process.getuid?.() ?? 0}`);
    mkdirSync(fallback, { recursive: true, mode: 0o700 });
    // Refuse a directory that another user owns, because that user could have put forged token files there.
    if (lstatSync(fallback).uid !== (process.getuid?.() ?? 0)) throw error;
    return fallback;
  }
}

export const entryFiles = ['tokens.bin', 'rows.bin', 'corpus.json'] as const;
export const manifestName = 'manifest.json';

/** The sizes and checksums of a cache entry's files. A pod uses them to verify a copy that it gets from rank 0. */
export const tokenManifest = z.object({
  id: z.string(),
  files: z
    .array(z.object({ name: z.enum(entryFiles), bytes: z.int().min(0), crc32: z.uint32() }))
    .length(entryFiles.length),
});
export type TokenManifest = z.output<typeof tokenManifest>;

export async function writeManifest(folder: string, id: string, onRead: () => void): Promise<void> {
  const files = entryFiles.map((name) => ({ name, bytes: 0, crc32: 0 }));
  for (const file of files) {
    for await (const chunk of createReadStream(join(folder, file.name), { highWaterMark: 1 << 20 })) {
      file.bytes += chunk.length;
      file.crc32 = crc32(chunk, file.crc32);
      onRead();
    }
  }
  writeFileSync(join(folder, manifestName), JSON.stringify({ id, files } satisfies TokenManifest));
}

interface Cache {
  root: string;
  /** Milliseconds since 1970. */
  clock: () => number;
}

/**
 * Returns the folder of the cache entry `key`. If the entry is missing, only one process calls `fill` to create it.
 * @param onWait called repeatedly with the folder that another process is filling
 */
export async function cachedFolder(
  { root, clock }: Cache,
  key: string,
  fill: (folder: string) => Promise<void>,
  onWait: (folder: string) => void = () => {},
): Promise<string> {
  const entry = join(root, key);
  const create = () => {
    removeOlder(root, /^[0-9a-f]{64}$/, unusedEntryMs, clock());
    removeOlder(root, /^[0-9a-f]{64}\..*\.partial$/, staleTemporaryMs, clock());
    return createByRename(entry, `${entry}.${randomUUID()}.partial`, clock, (partial) => {
      mkdirSync(partial);
      return fill(partial);
    });
  };
  const partials = () =>
    readdirSync(root).flatMap((name) =>
      name.startsWith(`${key}.`) && name.endsWith('.partial') ? join(root, name) : [],
    );
  const removePartials = () => partials().forEach((partial) => rmSync(partial, { recursive: true, force: true }));
  await createOnce(
    entry,
    clock,
    create,
    () =>
      partials()
        .slice(0, 1)
        .forEach((partial) => onWait(partial)),
    removePartials,
  );
  touch(entry, clock());
  return entry;
}

/** Returns a handler that adds advice to a failed system call. The cache needs `room` to store `what`. */
export const failedToCache =
  (what: string, room: string) =>
  (error: unknown): never => {
    if (error instanceof ProgramError || !(error instanceof Error && 'syscall' in error)) throw error;
    const advice = `set HAYATE_TOKEN_CACHE to a writable directory with room for ${room}`;
    const failure = new DataUnavailableError(`cannot store ${what} in the cache: ${error.message}; ${advice}`, {
      cause: error,
    });
    // `hayate validate` shows the first error of a chain that has a `syscall`.
    throw Object.assign(failure, { syscall: error.syscall });
  };
