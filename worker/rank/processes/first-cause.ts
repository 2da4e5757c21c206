import { constants } from 'node:os';
import { causeDistances, failureClass } from '@hayate/crds/exit-codes.ts';
import type { TerminationMessage } from '@hayate/crds/worker-config.ts';
import { terminationText } from '../termination.ts';

/** How a process of a worker ended. */
export interface ProcessEnd {
  rank: number;
  code: number | null;
  signal: NodeJS.Signals | null;
  /** Message in its termination log, if there is one. */
  said: TerminationMessage | undefined;
  /** When it ended, on the monotonic clock. */
  atMs: number;
  /** The worker's first process killed it, because it did not end with the others. */
  isLeftover: boolean;
}

/** How the whole worker ends: its exit code and termination message. */
export interface WorkerEnd {
  exitCode: number;
  message: string;
}

/**
 * Decides how a worker with several ranks ends: like the process that failed first, or like its first process if none
 * failed. A process that only lost a peer counts only if no other has a cause of its own. The message contains rank
 * 0's report, if there is one.
 */
export function workerEnd(ends: readonly [ProcessEnd, ...ProcessEnd[]]): WorkerEnd {
  const failed = ends.filter((end) => exitCodeOf(end) !== 0);
  const [cause = ends[0]] = failed.toSorted(
    (a, b) =>
      Number(a.isLeftover) - Number(b.isLeftover) || distance(a) - distance(b) || a.atMs - b.atMs || a.rank - b.rank,
  );
  const exitCode = exitCodeOf(cause);
  const report = ends.find(({ said }) => said?.report !== undefined)?.said?.report;
  const termination = { ...(cause.said ?? unsaid(cause)), class: failureClass(exitCode) };
  return { exitCode, message: terminationText(termination, cause.rank, report) };
}

function distance(end: ProcessEnd): number {
  return causeDistances[failureClass(exitCodeOf(end))];
}

/** 128 + signal for a process that a signal ended, as a container runtime reports it. */
function exitCodeOf({ code, signal }: ProcessEnd): number {
  return code ?? 128 + (signal === null ? 0 : constants.signals[signal]);
}

/** Describes the end of a rank that left no message. */
export function unsaid({ rank, code, signal, isLeftover }: ProcessEnd): { reason: string; message: string } {
  if (isLeftover) return { reason: 'Killed', message: `rank ${rank} did not end with the others and was killed` };
  if (signal === null) {
    return { reason: 'Unexpected', message: `rank ${rank} ended with exit code ${code} and did not say why` };
  }
  const usual = signal === 'SIGKILL' ? '; the usual cause is that its container or node ran out of memory' : '';
  return { reason: 'Killed', message: `rank ${rank} was killed by ${signal}${usual}` };
}
