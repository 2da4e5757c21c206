import { constants } from 'node:os';
import { causeDistances, failureClass } from '@hayate/crds/exit-codes.ts';
import type { TerminationMessage } from '@hayate/crds/worker-config.ts';
import { terminationText } from '../termination.ts';

/** Exit status of one rank's process. */
export interface ProcessExit {
  rank: number;
  code: number | null;
  signal: NodeJS.Signals | null;
  /** Contents of the termination log, if any. */
  logged: TerminationMessage | undefined;
  /** Exit time on the monotonic clock. */
  atMs: number;
  /** Whether the launcher killed the process because it did not exit with the others. */
  isLeftover: boolean;
}

/** Exit code and termination message of the whole worker. */
export interface WorkerExit {
  exitCode: number;
  message: string;
}

/**
 * Derives a multi-process worker's exit status from the process that failed first, or from its first rank if none
 * failed. Lost-peer failures are used only if there is no other cause. The message includes rank 0's report, if any.
 */
export function workerExit(ends: readonly [ProcessExit, ...ProcessExit[]]): WorkerExit {
  const failed = ends.filter((end) => exitCodeOf(end) !== 0);
  const [cause = ends[0]] = failed.toSorted(
    (a, b) =>
      Number(a.isLeftover) - Number(b.isLeftover) || distance(a) - distance(b) || a.atMs - b.atMs || a.rank - b.rank,
  );
  const exitCode = exitCodeOf(cause);
  const report = ends.find(({ logged }) => logged?.report !== undefined)?.logged?.report;
  const termination = { ...(cause.logged ?? describeSilentExit(cause)), class: failureClass(exitCode) };
  return { exitCode, message: terminationText(termination, cause.rank, report) };
}

function distance(end: ProcessExit): number {
  return causeDistances[failureClass(exitCodeOf(end))];
}

/** Returns 128 + signal number for a process killed by a signal, as container runtimes do. */
function exitCodeOf({ code, signal }: ProcessExit): number {
  return code ?? 128 + (signal === null ? 0 : constants.signals[signal]);
}

/** Describes the exit of a rank that left no termination message. */
export function describeSilentExit({ rank, code, signal, isLeftover }: ProcessExit): {
  reason: string;
  message: string;
} {
  if (isLeftover) return { reason: 'Killed', message: `rank ${rank} did not exit with the others and was killed` };
  if (signal === null) {
    return { reason: 'Unexpected', message: `rank ${rank} exited with code ${code} and no termination message` };
  }
  const usual = signal === 'SIGKILL' ? '; the usual cause is that its container or node ran out of memory' : '';
  return { reason: 'Killed', message: `rank ${rank} was killed by ${signal}${usual}` };
}
