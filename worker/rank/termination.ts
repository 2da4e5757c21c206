import { exitCodes, type FailureClass } from '@hayate/crds/exit-codes.ts';
import type { TerminationMessage, WorkerReport } from '@hayate/crds/worker-config.ts';
import { StorageError, type StorageErrorCode } from '../checkpoint/directory.ts';
import { AllReduceError, allReduceClasses } from '../communication/all-reduce-error.ts';
import { PortInUseError } from '../errors/port-in-use.ts';
import type { Termination } from '../errors/termination.ts';
import { MembershipError } from '../membership/member.ts';

/** Ends the worker as `termination` says. */
export class WorkerError extends Error {
  override readonly name = 'WorkerError';
  readonly code: string;
  readonly retryable = false;
  readonly termination: Termination;
  constructor(termination: Termination, options: { cause?: unknown } = {}) {
    super(termination.message, options);
    this.code = termination.reason;
    this.termination = termination;
  }
}

/** This rank was asked to end (SIGTERM). */
export function terminated(rank: number, when: string): WorkerError {
  const message = `rank ${rank} was asked to end and ended ${when}`;
  return new WorkerError({ class: 'terminated', reason: 'Terminated', message, blamedRank: rank });
}

/**
 * How a rank ends when its group has failed. A rank that was asked to end says so, even if another rank ended first:
 * when Kubernetes deletes all pods of a job, none of them reports a lost peer.
 * @param verdict what the group says of the failure
 */
export function afterPeer(verdict: Termination, rank: number, wasAsked: boolean): Termination {
  return wasAsked && isOfPeer(verdict) ? terminated(rank, `with its group: ${verdict.message}`).termination : verdict;
}

const storageTerminations: Readonly<Record<StorageErrorCode, { class: FailureClass; code: string }>> = {
  full: { class: 'storage', code: 'diskFull' },
  failed: { class: 'storage', code: 'storage' },
  noRoom: { class: 'noRoom', code: 'diskFull' },
  unusable: { class: 'configuration', code: 'volumeUnusable' },
  fenced: { class: 'fenced', code: 'fenced' },
};

/** Classifies any error. An unexpected one is `unknown`, with its stack. */
export function terminationOf(error: unknown): Termination {
  if (error instanceof WorkerError) return error.termination;
  if (error instanceof MembershipError) return named(error.code, error.code, error);
  if (error instanceof AllReduceError) return named(allReduceClasses[error.code], error.code, error);
  if (error instanceof PortInUseError) return named('configuration', 'portInUse', error);
  if (error instanceof StorageError) {
    const { class: cause, code } = storageTerminations[error.code];
    return named(cause, code, error);
  }
  const message = error instanceof Error ? (error.stack ?? error.message) : String(error);
  return { class: 'unknown', reason: 'Unexpected', message };
}

/** Whether a rank fails in this way because of another one. */
function isOfPeer({ class: cause }: Termination): boolean {
  return cause === 'peerLost' || cause === 'allReduceTimeout';
}

/** Whether the failure may have begun on another rank. Then the group knows the first cause better than this rank. */
export function isSuffered(termination: Termination, rank: number): boolean {
  const { class: cause, blamedRank } = termination;
  if (isOfPeer(termination)) return true;
  return blamedRank === undefined ? cause === 'nonFinite' : blamedRank !== rank;
}

export function exitCode({ class: cause }: Termination): number {
  return cause === 'killed' || cause === 'unknown' ? 1 : exitCodes[cause];
}

const maxTerminationBytes = 4096;

/** How a worker ends that has done its work. */
export const finished: Termination = { class: 'done', reason: 'Finished', message: 'finished all steps' };

/** The termination message, at most 4 KiB: the end of an overlong sentence goes. `last` is the last report of rank 0. */
export function terminationText(termination: Termination, rank: number, last?: WorkerReport): string {
  // A program may have more metrics than fit into the message, and weights with long names.
  const isLong = Buffer.byteLength(JSON.stringify(last ?? {})) > maxTerminationBytes / 2;
  const report = last && isLong ? { ...last, validation: undefined, best: undefined, initialWeights: undefined } : last;
  const { class: cause, reason, step, blamedRank } = termination;
  const text = (message: string) =>
    JSON.stringify({
      class: cause,
      reason,
      rank,
      ...(step === undefined ? {} : { step }),
      message,
      ...(blamedRank === undefined ? {} : { blamedRank }),
      ...(report === undefined ? {} : { report }),
    } satisfies TerminationMessage);
  let message = termination.message;
  while (Buffer.byteLength(text(message)) > maxTerminationBytes) {
    message = `${message.slice(0, Math.floor(message.length * 0.8))}…`;
  }
  return text(message);
}

function named(
  cause: FailureClass,
  code: string,
  error: { message: string; blamedRank?: number | undefined },
): Termination {
  const reason = `${code.charAt(0).toUpperCase()}${code.slice(1)}`;
  return { class: cause, reason, message: error.message, blamedRank: error.blamedRank };
}
