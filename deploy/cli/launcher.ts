import { readFileSync, readlinkSync } from 'node:fs';
import { parentOf } from './run-directory.ts';

const pollMs = 500;

/**
 * Calls `onGone` once if a launcher exits. A launcher is a process that started this command, such as npm. Launchers
 * are polled, because a launcher that receives SIGKILL cannot forward the signal.
 * @param launchers the PIDs that hayate.js found, starting with the parent of this process
 * @returns a function that stops watching
 */
export function watchLaunchers(launchers: readonly number[], onGone: () => void): () => void {
  let missed = 0;
  const timer = setInterval(() => {
    // Check that each launcher is still an ancestor. Checking that its PID exists is not enough, since PIDs are reused.
    const isIntact = launchers.every((pid, i) => (i === 0 ? process.ppid : parentOf(launchers[i - 1] ?? 0)) === pid);
    // Wait for a second failed check. If a signal hit both this process and its launcher, the delay lets this process's
    // signal handler run before `onGone`.
    missed = isIntact ? 0 : missed + 1;
    if (missed < 2) return;
    clearInterval(timer);
    onGone();
  }, pollMs);
  timer.unref();
  return () => clearInterval(timer);
}

/**
 * Whether `nohup` started this process. Node resets signal dispositions, so an ignored SIGHUP cannot be detected.
 * Instead, this function checks `$_`, which most shells set to the command's path. It also checks whether stdin is a
 * write-only /dev/null, which nohup substitutes for a terminal.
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
