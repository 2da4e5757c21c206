import { existsSync, mkdirSync, readdirSync, rmSync, statSync, utimesSync } from 'node:fs';
import { rename, rm } from 'node:fs/promises';
import { hostname } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

/** A lock's owner regularly updates the lock's mtime. If the mtime is older than this, the owner has died. */
const staleLockMs = 30_000;

/** The time since the file was last modified, or 0 if the file does not exist. */
const ageMs = (path: string, nowMs: number) => nowMs - (statSync(path, { throwIfNoEntry: false })?.mtimeMs ?? nowMs);

export function touch(path: string, nowMs: number): void {
  try {
    utimesSync(path, new Date(nowMs), new Date(nowMs));
  } catch {
    // Ignore the error: another process has removed the file, or another user owns the file.
  }
}

export function removeOlder(folder: string, pattern: RegExp, maxAgeMs: number, nowMs: number): void {
  for (const name of readdirSync(folder).filter((each) => pattern.test(each))) {
    if (ageMs(join(folder, name), nowMs) > maxAgeMs) rmSync(join(folder, name), { recursive: true, force: true });
  }
}

/** A writer regularly updates its temporary file's mtime. If the mtime is older than this, the writer has died. */
export const staleTemporaryMs = 600_000;

/** Creates `entry` atomically: calls `write(temporary)`, then renames the result. On failure, removes `temporary`. */
export async function createByRename(
  entry: string,
  temporary: string,
  clock: () => number,
  write: (path: string) => Promise<void>,
): Promise<void> {
  const renewal = setInterval(() => touch(temporary, clock()), staleTemporaryMs / 10);
  try {
    await write(temporary);
    await rename(temporary, entry);
  } finally {
    clearInterval(renewal);
    await rm(temporary, { recursive: true, force: true });
  }
}

/** Names the processes among which a process id is unique. Pods on the host's network share a host name. */
const processSpace = () => `${hostname()}-${statSync('/proc/self/ns/pid', { throwIfNoEntry: false })?.ino}`;

/** Whether the process that has left its mark in a lock has ended. That is known only for this machine or pod. */
function hasEnded(lock: string): boolean {
  try {
    const [pid, space] = readdirSync(lock)[0]?.split('@') ?? [];
    if (space === processSpace()) process.kill(Number(pid), 0);
    return false;
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === 'ESRCH';
  }
}

/**
 * Creates a cache entry if it is missing. One process takes a lock and calls `create`, while other processes wait. The
 * lock is best effort, so two processes may still write at once. `create` must therefore use {@link createByRename}.
 * @param clock milliseconds since 1970
 * @param onWait called repeatedly while another process has the lock
 * @param onAbandoned called before the lock of a process that has ended is removed
 */
export async function createOnce(
  entry: string,
  clock: () => number,
  create: () => Promise<unknown>,
  onWait = () => {},
  onAbandoned = () => {},
): Promise<void> {
  const lock = `${entry}.lock`;
  const unlock = () => rmSync(lock, { recursive: true, force: true });
  while (!existsSync(entry)) {
    try {
      mkdirSync(lock);
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'EEXIST') throw error;
      const isAbandoned = hasEnded(lock);
      if (isAbandoned) onAbandoned();
      if (isAbandoned || ageMs(lock, clock()) > staleLockMs) unlock();
      onWait();
      await sleep(200);
      continue;
    }
    const renewal = setInterval(() => touch(lock, clock()), staleLockMs / 10);
    try {
      mkdirSync(join(lock, `${process.pid}@${processSpace()}`));
      if (!existsSync(entry)) await create();
    } catch (error) {
      if (!existsSync(entry)) throw error;
    } finally {
      clearInterval(renewal);
      unlock();
    }
  }
}
