import { readFileSync, readlinkSync } from 'node:fs';
import { parentOf } from './run-directory.ts';

const pollMs = 500;

/**
 * Calls `onGone` once when a process that launched this command exits. A launcher such as npm cannot forward SIGKILL,
 * so it must be polled.
 * @param launchers PIDs found by hayate.js, nearest first
 * @returns a function that stops watching
 */
export function watchLaunchers(launchers: readonly number[], onGone: () => void): () => void {
  let missed = 0;
  const timer = setInterval(() => {
    // Check the parent chain, not just the PIDs: orphans are reparented, and PIDs can be reused.
    const isIntact = launchers.every((pid, i) => (i === 0 ? process.ppid : parentOf(launchers[i - 1] ?? 0)) === pid);
    // Act only after two failed checks, so that a signal sent to both the launcher and this process is handled first.
    missed = isIntact ? 0 : missed + 1;
    if (missed < 2) return;
    clearInterval(timer);
    onGone();
  }, pollMs);
  timer.unref();
  return () => clearInterval(timer);
}

/**
 * Whether `nohup` started this process. Node resets the SIGHUP disposition, so this checks two other signs. Most shells
 * set the variable `_` to the command's path. And nohup redirects stdin from a terminal to a write-only /dev/null.
 */
export function isUnderNohup(env: NodeJS.ProcessEnv): boolean {
  if (env['_']?.endsWith('/nohup') === true) return true;
  try {
    const [, flags = ''] = /^flags:\s*(\d+)$/m.exec(readFileSync('/proc/self/fdinfo/0', 'utf8')) ?? [];
    const writeOnly = (Number.parseInt(flags, 8) & 3) === 1;
    return writeOnly && readlinkSync('/proc/self/fd/0') === '/dev/null';
  } catch {
    return false;
  }
}
