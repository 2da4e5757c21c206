import { randomUUID } from 'node:crypto';
import { accessSync, constants, lstatSync, mkdirSync, readdirSync, renameSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { cacheRoot } from '../../engine/install/cache.ts';
import { ageMs, createOnce, touch } from '../../io/create-once.ts';

/** A folder that is being filled and has not been renewed for this long belongs to a process that was killed. */
const stalePartialMs = 600_000;
const unusedEntryMs = 30 * 24 * 3_600_000;

/** The user's cache if it is writable. In a worker pod, it is usually the temporary directory. */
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
    // Another user could have planted tokens there.
    if (lstatSync(fallback).uid !== (process.getuid?.() ?? 0)) throw error;
    return fallback;
  }
}

interface Cache {
  root: string;
  /** Milliseconds since 1970. */
  clock: () => number;
}

const remove = (path: string) => rmSync(path, { recursive: true, force: true });

/**
 * Returns the folder of an entry. If it is missing, one of the processes that ask for it calls `fill`.
 * @param onWait called repeatedly with the folder that another process is filling
 */
export async function cachedFolder(
  { root, clock }: Cache,
  key: string,
  fill: (folder: string) => Promise<void>,
  onWait: (folder: string) => void = () => {},
): Promise<string> {
  const entry = join(root, key);
  const create = async () => {
    const partial = `${entry}.${randomUUID()}.partial`;
    const renewal = setInterval(() => touch(partial, clock()), stalePartialMs / 10);
    try {
      evict(root, clock());
      mkdirSync(partial);
      await fill(partial);
      renameSync(partial, entry);
    } finally {
      clearInterval(renewal);
      remove(partial);
    }
  };
  await createOnce(entry, clock, create, () => {
    const other = readdirSync(root).find((name) => name.startsWith(`${key}.`) && name.endsWith('.partial'));
    if (other !== undefined) onWait(join(root, other));
  });
  touch(entry, clock());
  return entry;
}

function evict(root: string, nowMs: number): void {
  for (const name of readdirSync(root).filter((each) => /^[0-9a-f]{64}($|\..*\.partial$)/.test(each))) {
    const path = join(root, name);
    if (ageMs(path, nowMs) > (name.endsWith('.partial') ? stalePartialMs : unusedEntryMs)) remove(path);
  }
}
