import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { constants } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import type { LogWriter } from './logs/logs.ts';

export interface Command {
  file: string;
  args: string[];
  cwd: string;
  env: Record<string, string>;
}

export interface ExitStatus {
  /** 128 + the signal number if the process was killed, as in container runtimes. */
  exitCode: number;
  reason: 'Completed' | 'Error' | 'StartError';
  /** Why the process failed to start. Empty if it started. */
  problem: string;
}

export interface RunningChild {
  pid: number;
  /** Sends a signal to the process and everything it started. */
  signal(name: 'SIGTERM' | 'SIGKILL'): void;
  /** Resolves once the whole process group has exited and its output is written. */
  ended: Promise<ExitStatus>;
}

/** How long to wait for remaining output after the process exits. */
const drainMs = 1000;

/** Starts a command in a new process group. The child's stdin is a pipe, so it sees EOF if the kubelet exits. */
export async function startProcess(command: Command, log: LogWriter): Promise<RunningChild | ExitStatus> {
  let child: ChildProcess;
  try {
    child = spawn(command.file, command.args, {
      cwd: command.cwd,
      env: command.env,
      stdio: ['pipe', 'pipe', 'pipe'],
      detached: true,
    });
    if (child.pid === undefined) await once(child, 'spawn');
  } catch (error) {
    return { exitCode: 128, reason: 'StartError', problem: startProblem(command.file, error) };
  }
  child.stdin?.on('error', () => {});
  for (const stream of ['stdout', 'stderr'] as const) {
    const output = child[stream];
    output?.on('data', (chunk: Buffer) => {
      if (log.write(stream, chunk)) return;
      output.pause();
      void log.drained().then(() => output.resume());
    });
  }
  const pid = child.pid ?? 0;
  return { pid, signal: (name) => signalGroup(pid, name), ended: whenEnded(child, pid, log) };
}

async function whenEnded(child: ChildProcess, pid: number, log: LogWriter): Promise<ExitStatus> {
  const closed = once(child, 'close').catch(() => {});
  const [code, signal] = (await once(child, 'exit')) as [number | null, NodeJS.Signals | null];
  // As in a container, kill the remaining processes of the group once the main process has exited.
  signalGroup(pid, 'SIGKILL');
  await Promise.race([closed, sleep(drainMs, undefined, { ref: false })]);
  child.stdout?.destroy();
  child.stderr?.destroy();
  await log.close();
  const exitCode = code ?? 128 + (signal === null ? 0 : constants.signals[signal]);
  return { exitCode, reason: exitCode === 0 ? 'Completed' : 'Error', problem: '' };
}

export function signalGroup(pid: number, name: 'SIGTERM' | 'SIGKILL'): void {
  if (pid <= 1) return;
  try {
    process.kill(-pid, name);
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    // macOS returns EPERM if only zombies are left in the group.
    if (code !== 'ESRCH' && code !== 'EPERM') throw error;
  }
}

function startProblem(file: string, error: unknown): string {
  const { code, message } = error as NodeJS.ErrnoException;
  switch (code) {
    case 'ENOENT':
      return `command "${file}" was not found on this machine; correct command of the first container`;
    case 'EACCES':
      return `command "${file}" is not executable; correct command of the first container`;
    case 'EAGAIN':
      return `command "${file}" could not be started: this machine has no room for another process`;
    case undefined:
    default:
      return `command "${file}" could not be started: ${message}`;
  }
}
