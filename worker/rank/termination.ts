import { exitCodes, type FailureClass } from '@hayate/crds/exit-codes.ts';
import { withoutQuotations } from '@hayate/crds/quotation.ts';
import type { TerminationMessage, WorkerReport } from '@hayate/crds/worker-report.ts';
import { AllReduceError, allReduceClasses } from '../errors/all-reduce-error.ts';
import { NonFiniteError } from '../errors/non-finite.ts';
import { PortInUseError } from '../errors/port-in-use.ts';
import { type FailureReason, reasonOf, type Termination } from '../errors/termination.ts';
import { hasRefusedCredentials, StorageError, type StorageErrorCode } from '../io/storage/storage-error.ts';
import { MembershipError } from '../membership/member.ts';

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

export function terminated(rank: number, when: string): WorkerError {
  const message = `rank ${rank} received SIGTERM and stopped ${when}`;
  return new WorkerError({ class: 'terminated', reason: 'Terminated', message, blamedRank: rank });
}

/**
 * Picks the termination that a rank reports after its group has failed. A rank that received SIGTERM reports the signal
 * instead of a lost peer. Otherwise, deleting all pods of a job would look like a `peerLost` failure.
 * @param rootCause the failure reported by the group
 */
export function afterGroupFailure(rootCause: Termination, rank: number, receivedSigterm: boolean): Termination {
  return receivedSigterm && isPeerFailure(rootCause)
    ? terminated(rank, `with its group: ${rootCause.message}`).termination
    : rootCause;
}

const storageTerminations: Readonly<
  Record<StorageErrorCode, { class: FailureClass; code: Uncapitalize<FailureReason> }>
> = {
  full: { class: 'storage', code: 'diskFull' },
  failed: { class: 'storage', code: 'storage' },
  noSpace: { class: 'noSpace', code: 'diskFull' },
  unusable: { class: 'configuration', code: 'volumeUnusable' },
  fenced: { class: 'fenced', code: 'fenced' },
  otherFormat: { class: 'configuration', code: 'checkpointFormatUnsupported' },
};

/** Converts any error to a termination. An unexpected error gets the class `unknown`, and its stack as the message. */
export function terminationOf(error: unknown): Termination {
  if (error instanceof WorkerError) return error.termination;
  if (error instanceof NonFiniteError) return { ...named('nonFinite', error.code, error), step: error.step };
  if (error instanceof MembershipError) {
    const { code, blamedRank, rootClass } = error;
    // The reason `linkDown` tells the operator to avoid this worker's node.
    const reason = code === 'networkFailed' && blamedRank !== undefined ? 'linkDown' : code;
    return { ...named(code, reason, error), ...(rootClass && { rootClass }) };
  }
  if (error instanceof AllReduceError) return named(allReduceClasses[error.code], error.code, error);
  if (error instanceof PortInUseError) return named('configuration', 'portInUse', error);
  if (error instanceof StorageError) {
    const { class: cause, code } = storageTerminations[error.code];
    return named(cause, cause === 'storage' && hasRefusedCredentials(error) ? 'credentialsRefused' : code, error);
  }
  const message = error instanceof Error ? (error.stack ?? error.message) : String(error);
  return { class: 'unknown', reason: 'Unexpected', message };
}

/** The failure classes that a faulted GPU can cause, through an unexpected error or through undefined results. */
const possibleGpuFaults: ReadonlySet<FailureClass> = new Set(['program', 'nonFinite', 'engineMissing', 'unknown']);

/**
 * Changes the class to `deviceFailed` if the failure may come from a faulted GPU, and the GPU has faulted. Any call can
 * be the first to notice a fault, so the error itself does not tell. As `program` or `nonFinite`, the job would fail
 * without a restart.
 * @param gpuFault asks the driver for the fault. It is undefined on a CPU.
 */
export function withGpuFault(termination: Termination, gpuFault: (() => string | undefined) | undefined): Termination {
  const fault = possibleGpuFaults.has(termination.class) ? gpuFault?.() : undefined;
  if (fault === undefined) return termination;
  const advice = "if this recurs on the same node, look for Xid errors in the node's kernel log";
  const message = `the GPU has faulted: ${fault}; ${advice}. The fault has caused this error: ${termination.message}`;
  return { class: 'deviceFailed', reason: 'DeviceFailed', message, step: termination.step };
}

/**
 * Explains why a program cannot read a file on the checkpoint volume in a pod that does not mount this volume.
 * @param absentVolume the path of the checkpoint volume if that path does not exist in this pod, and else undefined
 */
export function withVolumeAdvice(termination: Termination, absentVolume: string | undefined): Termination {
  const isOfProgram = termination.class === 'program' || termination.class === 'dataFailed';
  if (absentVolume === undefined || !isOfProgram) return termination;
  const words = termination.message.split(/[\s'"]/);
  if (!words.some((word) => `${word}/`.startsWith(`${absentVolume}/`))) return termination;
  const advice = `only the pod of rank 0 has ${absentVolume}, so mount the claim at another path in workers.template, and use that path`;
  return { ...termination, message: `${termination.message}; ${advice}` };
}

/** Whether this failure class may be caused by another rank. */
function isPeerFailure({ class: cause }: Termination): boolean {
  return cause === 'peerLost' || cause === 'allReduceTimeout' || cause === 'networkFailed';
}

/** Whether the failure may be only a symptom of a failure on another rank. */
export function mayBeSecondary(termination: Termination, rank: number): boolean {
  const { class: cause, blamedRank } = termination;
  if (isPeerFailure(termination)) return true;
  return blamedRank === undefined ? cause === 'nonFinite' : blamedRank !== rank;
}

/** Tracks the predicted peak memory. After an OOM at startup, the operator retries with a budget below this peak. */
export class StartupPlanTracker {
  readonly #device: string;
  #peakBytes: number | undefined;
  #poolBytes: number | undefined;
  #steps = 0;

  constructor(device: string) {
    this.#device = device;
  }

  reserved({ peakBytes, poolBytes }: { peakBytes: number; poolBytes: number }): void {
    this.#peakBytes = peakBytes;
    this.#poolBytes = poolBytes;
  }

  built(summary: { predictedPeakBytes: number }): void {
    this.#peakBytes = summary.predictedPeakBytes;
  }

  stepped(): void {
    this.#steps += 1;
  }

  /** If the engine ran out of memory in the first steps, adds the planned peak and pool size to `termination`. */
  attachTo(termination: Termination): Termination {
    // A weight update is deferred to the following step. So the memory plan is known to fit only once the second
    // step has finished.
    const hasFitted = this.#steps > 1;
    if (termination.reason !== 'OutOfMemory' || hasFitted || !this.#peakBytes) return termination;
    const sizes = { peakBytes: Math.ceil(this.#peakBytes), ...(this.#poolBytes && { poolBytes: this.#poolBytes }) };
    return { ...termination, startupPlan: { device: this.#device, ...sizes } };
  }
}

export function exitCode({ class: cause }: Termination): number {
  return cause === 'killed' || cause === 'unknown' ? 1 : exitCodes[cause];
}

const maxTerminationBytes = 4096;

export const finished: Termination = { class: 'done', reason: 'Finished', message: 'finished all steps' };

/**
 * Encodes the termination message for the pod's status. Its text loses the quotations of data, and is truncated to fit
 * 4 KiB. `last` is rank 0's last report.
 */
export function terminationText(
  termination: Omit<Termination, 'reason'> & { reason: string },
  rank: number,
  last?: WorkerReport,
): string {
  // Drop details from a long report, since many metrics or long weight names can exceed the size limit.
  const isLong = Buffer.byteLength(JSON.stringify(last ?? {})) > maxTerminationBytes / 2;
  const warnings = last?.warnings
    ?.slice(0, 4)
    .map((each) => ({ ...each, message: abbreviated(each.message, 1600 / Math.min(4, last.warnings?.length ?? 1)) }));
  const report =
    last && isLong
      ? { ...last, validation: undefined, best: undefined, initialWeights: undefined, data: undefined, warnings }
      : last;
  const { class: cause, reason, step, blamedRank, startupPlan } = termination;
  const details = { blamedRank, startupPlan, report };
  const text = (message: string) =>
    JSON.stringify({ class: cause, reason, rank, step, message, ...details } satisfies TerminationMessage);
  let message = withoutQuotations(termination.message);
  while (Buffer.byteLength(text(message)) > maxTerminationBytes) {
    message = `${message.slice(0, Math.floor(message.length * 0.8))}…`;
  }
  return text(message);
}

function abbreviated(text: string, maxBytes: number): string {
  let kept = text;
  while (Buffer.byteLength(JSON.stringify(kept)) > maxBytes) kept = `${kept.slice(0, Math.floor(kept.length * 0.8))}…`;
  return kept;
}

function named(
  cause: FailureClass,
  code: Uncapitalize<FailureReason>,
  error: { message: string; blamedRank?: number | undefined },
): Termination {
  return { class: cause, reason: reasonOf(code), message: error.message, blamedRank: error.blamedRank };
}
