import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  realpathSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { dirname, join } from 'node:path';
import { diskProblem } from '@hayate/local/kubelet/logs/logs.ts';
import { destination, type Logger, pino } from 'pino';
import { CommandProblem } from './problem.ts';

/** A directory that one cluster has for itself until `release`. */
export interface HeldDirectory {
  path: string;
  release(): void;
}

const lockFile = 'pid';

/**
 * Creates a directory if needed, and locks it with a file that names this process. The lock of a process that no longer
 * runs does not count.
 * @throws CommandProblem when a living process holds it or it cannot be written
 */
export function holdDirectory(path: string, pid: number): HeldDirectory {
  orUnwritable(path, () => createDirectory(path));
  const real = realpathSync(path);
  const lock = join(real, lockFile);
  const mine = `${pid} ${startOf(pid)}\n`;
  const holder = holderOf(real);
  if (holder !== undefined) {
    const what = `${real} is in use by process ${holder}`;
    throw new CommandProblem('InUse', `${what}; end that one first, or choose another directory with --directory`);
  }
  orUnwritable(lock, () => {
    rmSync(lock, { force: true });
    writeFileSync(lock, mine, { flag: 'wx' });
  });
  return { path: real, release: () => rmSync(lock, { force: true }) };
}

/** Id of the running process that holds a directory; undefined if none does. */
function holderOf(path: string): number | undefined {
  const [id, start = ''] = textOf(join(path, lockFile)).trim().split(' ');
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

/** Start time in ticks since boot, which detects a reused process id. Empty without /proc or if the process ended. */
function startOf(pid: number): string {
  return statOf(pid)[19] ?? '';
}

/** Id of a process's current parent; 0 if the process does not run. */
export function parentOf(pid: number): number {
  return Number(statOf(pid)[1] ?? 0);
}

/** Fields of /proc/PID/stat from the third on: the second is a name in parentheses that may hold anything. */
function statOf(pid: number): string[] {
  const stat = textOf(`/proc/${pid}/stat`);
  return stat.slice(stat.lastIndexOf(')') + 2).split(' ');
}

function textOf(path: string): string {
  try {
    return readFileSync(path, 'utf8');
  } catch {
    return '';
  }
}

/** How many runs of `hayate start` are kept. Older ones are deleted, since the example can be trained again at any time. */
const keptRuns = 5;

/** Creates and locks `<root>/runs/<kind>-<time>`. For `hayate start`, also deletes its oldest runs. */
export function freshRun(root: string, kind: 'start' | 'run', nowMs: number, pid: number): HeldDirectory {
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
    return holdDirectory(path, pid);
  }
}

/** From a run of `hayate run` to the volume that it shares with all others. */
export const sharedVolume = '../../volume';

/** Links the run's volume to one that all runs and `hayate up` share, so that later jobs can resume from its checkpoints. */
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

/** Like mkdir -p. Node's own way never returns where a file system refuses new directories by ENOENT, as /proc does. */
function createDirectory(path: string): void {
  if (statSync(path, { throwIfNoEntry: false })?.isDirectory() === true) return;
  createDirectory(dirname(path));
  try {
    mkdirSync(path);
  } catch (error) {
    // Another process may have created it in the meantime.
    if (!statSync(path, { throwIfNoEntry: false })?.isDirectory()) throw error;
  }
}

function orUnwritable(path: string, write: () => void): void {
  try {
    write();
  } catch (error) {
    throw new CommandProblem('Unwritable', diskProblem(path, error as NodeJS.ErrnoException), error);
  }
}

/** Log of the API server, operator and kubelet. If the disk is full, lines are lost but the run continues. */
export function fileLog(path: string): Logger {
  const file = destination({ dest: path, sync: true, mkdir: true });
  file.on('error', () => {});
  return pino({ base: null }, file);
}
