import { randomUUID } from 'node:crypto';
import {
  accessSync,
  constants,
  existsSync,
  lstatSync,
  mkdirSync,
  readdirSync,
  renameSync,
  rmSync,
  statSync,
  utimesSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { cacheRoot } from '../../engine/install/cache.ts';

/** A lock that has not been renewed for this long belongs to a process that was killed. */
const staleLockMs = 30_000;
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

const ageMs = (path: string, nowMs: number) => nowMs - (statSync(path, { throwIfNoEntry: false })?.mtimeMs ?? nowMs);
const remove = (path: string) => rmSync(path, { recursive: true, force: true });

function touch(path: string, nowMs: number): void {
  try {
    utimesSync(path, new Date(nowMs), new Date(nowMs));
  } catch {
    // Another process has removed it, or another user owns it.
  }
}

/**
 * Returns the folder of an entry. If it is missing, one of the processes that ask for it calls `fill`, and the others
 * wait. The lock only saves work: an entry appears by a rename, so it is complete even if two processes write it.
 * @param onWait called repeatedly with the folder that another process is filling
 */
export async function cachedFolder(
  { root, clock }: Cache,
  key: string,
  fill: (folder: string) => Promise<void>,
  onWait: (folder: string) => void = () => {},
): Promise<string> {
  const entry = join(root, key);
  const lock = `${entry}.lock`;
  while (!existsSync(entry)) {
    try {
      mkdirSync(lock);
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'EEXIST') throw error;
      if (ageMs(lock, clock()) > staleLockMs) remove(lock);
      const other = readdirSync(root).find((name) => name.startsWith(`${key}.`) && name.endsWith('.partial'));
      if (other !== undefined) onWait(join(root, other));
      await sleep(200);
      continue;
    }
    const partial = `${entry}.${randomUUID()}.partial`;
    const renewal = setInterval(() => [lock, partial].forEach((path) => touch(path, clock())), staleLockMs / 10);
    try {
      if (existsSync(entry)) break;
      evict(root, clock());
      mkdirSync(partial);
      await fill(partial);
      renameSync(partial, entry);
    } catch (error) {
      if (!existsSync(entry)) throw error;
    } finally {
      clearInterval(renewal);
      [partial, lock].forEach(remove);
    }
  }
  touch(entry, clock());
  return entry;
}

function evict(root: string, nowMs: number): void {
  for (const name of readdirSync(root).filter((each) => /^[0-9a-f]{64}($|\..*\.partial$)/.test(each))) {
    const path = join(root, name);
    if (ageMs(path, nowMs) > (name.endsWith('.partial') ? 20 * staleLockMs : unusedEntryMs)) remove(path);
  }
}
