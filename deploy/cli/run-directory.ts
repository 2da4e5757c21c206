import {
  existsSync,
  mkdirSync,
  readdirSync,
  realpathSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { dirname, join } from 'node:path';
import { readOptional } from '@hayate/crds/optional-input.ts';
import { diskProblem } from '@hayate/local/kubelet/logs/logs.ts';
import { destination, type Logger, pino } from 'pino';
import { CommandError } from './command-error.ts';

export interface LockedDirectory {
  path: string;
  release(): void;
}

const lockFile = 'pid';

/**
 * Creates a directory if needed and locks it with a PID file. Stale locks are ignored.
 * @throws CommandError if a live process holds the lock or the directory is not writable
 */
export function lockDirectory(path: string, pid: number): LockedDirectory {
  orUnwritable(path, () => createDirectory(path));
  const real = realpathSync(path);
  const lock = join(real, lockFile);
  const mine = `${pid} ${startOf(pid)}\n`;
  const holder = holderOf(real);
  if (holder !== undefined) {
    const what = `${real} is in use by process ${holder}`;
    throw new CommandError('InUse', `${what}; stop it first, or choose another directory with --directory`);
  }
  orUnwritable(lock, () => {
    rmSync(lock, { force: true });
    writeFileSync(lock, mine, { flag: 'wx' });
  });
  return { path: real, release: () => rmSync(lock, { force: true }) };
}

/** PID of the live process that holds the directory's lock, if any. */
function holderOf(path: string): number | undefined {
  const [id, start = ''] = readOptional(join(path, lockFile)).trim().split(' ');
  const pid = Number(id);
  return pid > 0 && isRunning(pid) && startOf(pid) === start ? pid : undefined;
}

function isRunning(pid: number): boolean {
  try {
    return process.kill(pid, 0);
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === 'EPERM';
  }
}

/** Returns a process's start time in ticks since boot, or '' if unavailable. It is used to detect a reused PID. */
function startOf(pid: number): string {
  return statOf(pid)[19] ?? '';
}

/** Parent PID, or 0 if the process is not running. */
export function parentOf(pid: number): number {
  return Number(statOf(pid)[1] ?? 0);
}

/** Returns the fields of /proc/PID/stat that follow the process name. The name is skipped, as it may have spaces. */
function statOf(pid: number): string[] {
  const stat = readOptional(`/proc/${pid}/stat`);
  return stat.slice(stat.lastIndexOf(')') + 2).split(' ');
}

/** How many runs of `hayate start` to keep. That command only trains an example, so older runs are safe to delete. */
const keptRuns = 5;

/** Creates and locks `<root>/runs/<kind>-<time>`. If `kind` is `start`, also deletes the oldest runs of that kind. */
export function createRunDirectory(root: string, kind: 'start' | 'run', nowMs: number, pid: number): LockedDirectory {
  const runs = join(root, 'runs');
  const stamp = new Date(nowMs).toISOString().slice(0, 19).replace(/[-:]/g, '').replace('T', '-');
  orUnwritable(runs, () => createDirectory(runs));
  if (kind === 'start') removeOldRuns(runs);
  for (let number = 1; ; number++) {
    const path = join(runs, `${kind}-${stamp}${number === 1 ? '' : `-${number}`}`);
    if (existsSync(path)) continue;
    orUnwritable(path, () => {
      mkdirSync(path);
      if (kind === 'run') shareVolume(root, path);
    });
    return lockDirectory(path, pid);
  }
}

/** Path of the shared volume, relative to a run directory of `hayate run`. */
export const sharedVolume = '../../volume';

/**
 * Creates the symlink `<run>/volume`, which points to `<root>/volume`. All runs and `hayate up` share that volume, so
 * later jobs can find this run's checkpoints.
 */
function shareVolume(root: string, run: string): void {
  mkdirSync(join(root, 'volume'), { recursive: true });
  symlinkSync(sharedVolume, join(run, 'volume'));
}

function removeOldRuns(runs: string): void {
  const old = readdirSync(runs)
    .filter((name) => name.startsWith('start-') && holderOf(join(runs, name)) === undefined)
    .sort()
    .slice(0, -keptRuns);
  for (const name of old) rmSync(join(runs, name), { recursive: true, force: true });
}

/** Like mkdir -p. Node's recursive mkdir is not used, because it hangs if mkdir fails with ENOENT, as in /proc. */
function createDirectory(path: string): void {
  if (statSync(path, { throwIfNoEntry: false })?.isDirectory() === true) return;
  createDirectory(dirname(path));
  try {
    mkdirSync(path);
  } catch (error) {
    // Another process may have created the directory in the meantime.
    if (!statSync(path, { throwIfNoEntry: false })?.isDirectory()) throw error;
  }
}

function orUnwritable(path: string, write: () => void): void {
  try {
    write();
  } catch (error) {
    throw new CommandError('Unwritable', diskProblem(path, error as NodeJS.ErrnoException), error);
  }
}

/** Opens the log of the API server, operator and kubelet. Write errors, such as a full disk, are ignored. */
export function fileLog(path: string): Logger {
  const file = destination({ dest: path, sync: true, mkdir: true });
  file.on('error', () => {});
  return pino({ base: null }, file);
}
