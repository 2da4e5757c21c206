import { existsSync, mkdirSync, rmSync, statSync, utimesSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

/** A lock that has not been renewed for this long belongs to a process that was killed. */
const staleLockMs = 30_000;

/** 0 if the file does not exist. */
export const ageMs = (path: string, nowMs: number) =>
  nowMs - (statSync(path, { throwIfNoEntry: false })?.mtimeMs ?? nowMs);

export function touch(path: string, nowMs: number): void {
  try {
    utimesSync(path, new Date(nowMs), new Date(nowMs));
  } catch {
    // Another process has removed it, or another user owns it.
  }
}

/**
 * If an entry of a cache is missing, one of the processes that ask for it calls `create`, and the others wait. The lock
 * only saves work: `create` must end with a rename, so that the entry is complete even if two processes write it.
 * @param clock milliseconds since 1970
 * @param onWait called repeatedly while another process has the lock
 */
export async function createOnce(
  entry: string,
  clock: () => number,
  create: () => Promise<unknown>,
  onWait = () => {},
): Promise<void> {
  const lock = `${entry}.lock`;
  const unlock = () => rmSync(lock, { recursive: true, force: true });
  while (!existsSync(entry)) {
    try {
      mkdirSync(lock);
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'EEXIST') throw error;
      if (ageMs(lock, clock()) > staleLockMs) unlock();
      onWait();
      await sleep(200);
      continue;
    }
    const renewal = setInterval(() => touch(lock, clock()), staleLockMs / 10);
    try {
      if (!existsSync(entry)) await create();
    } catch (error) {
      if (!existsSync(entry)) throw error;
    } finally {
      clearInterval(renewal);
      unlock();
    }
  }
}
