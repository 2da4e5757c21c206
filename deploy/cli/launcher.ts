import { readFileSync, readlinkSync } from 'node:fs';
import { parentOf } from './run-directory.ts';

const pollMs = 500;

/**
 * Calls `onGone` once when a process that started this command has ended. Needed because a launcher such as npm that is
 * killed by SIGKILL passes no signal on.
 * @param launchers process ids that hayate.js found, nearest first
 * @returns a function that stops watching
 */
export function watchLaunchers(launchers: readonly number[], onGone: () => void): () => void {
  let missed = 0;
  const timer = setInterval(() => {
    // Compare parents, not only ids: an orphan gets another parent, and the id of an ended process may be used again.
    const isWhole = launchers.every((pid, i) => (i === 0 ? process.ppid : parentOf(launchers[i - 1] ?? 0)) === pid);
    // Wait for a second miss: the signal that ended the launcher may have been sent to this process too, and goes first.
    missed = isWhole ? 0 : missed + 1;
    if (missed < 2) return;
    clearInterval(timer);
    onGone();
  }, pollMs);
  timer.unref();
  return () => clearInterval(timer);
}

/**
 * Whether `nohup` started this process. Node resets the ignored SIGHUP, but nohup leaves other traces: most shells put its
 * path into the variable `_`, and nohup replaces a terminal as standard input by a write-only /dev/null.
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
