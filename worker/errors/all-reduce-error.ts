import type { FailureClass } from '@hayate/crds/exit-codes.ts';
import { rankNames } from '../format.ts';

export const allReduceClasses = {
  peerLost: 'peerLost',
  allReduceTimeout: 'allReduceTimeout',
  networkFailed: 'networkFailed',
  corruptFrame: 'peerLost',
  nonFinite: 'nonFinite',
  portInUse: 'configuration',
  transportMissing: 'configuration',
} as const satisfies Readonly<Record<string, FailureClass>>;
export type AllReduceErrorCode = keyof typeof allReduceClasses;

/** A failed all-reduce. `blamedRank` is the rank that was lost, timed out or sent invalid data. */
export class AllReduceError extends Error {
  override readonly name = 'AllReduceError';
  readonly code: AllReduceErrorCode;
  readonly retryable: boolean;
  readonly blamedRank: number | undefined;
  constructor(
    code: AllReduceErrorCode,
    message: string,
    options: { blamedRank?: number | undefined; cause?: unknown } = {},
  ) {
    super(message, { cause: options.cause });
    this.code = code;
    this.retryable = allReduceClasses[code] === 'peerLost' || code === 'allReduceTimeout' || code === 'networkFailed';
    this.blamedRank = options.blamedRank;
  }
}

/** Creates the error for an all-reduce that timed out waiting for `rank`. `step` is zero-based. */
export function timeoutError(
  { rank, bucket, layer, step }: { rank: number; bucket: number; layer: number; step: number },
  timeoutMs: number,
): AllReduceError {
  const message =
    `rank ${rank} sent nothing for the gradients of layer ${layer} (bucket ${bucket}) in step ${step + 1} ` +
    `within ${timeoutMs / 1000} s; look at its log, or raise communication.timeoutSeconds if its steps take that long`;
  return new AllReduceError('allReduceTimeout', message, { blamedRank: rank });
}

/**
 * Creates the error for a reduced gradient that is NaN or infinite. `step` is zero-based. `ranks` lists the ranks whose
 * local gradients were not finite. It is empty if only the sum overflowed.
 */
export function nonFiniteError(
  ranks: readonly number[],
  worldSize: number,
  layer: number,
  step: number,
): AllReduceError {
  const who = ranks.length === worldSize ? 'all ranks' : rankNames(ranks);
  const what =
    ranks.length === 0
      ? 'the gradients of all ranks are finite, but their sum overflows'
      : `${who} computed gradients that are NaN or infinite`;
  const advice =
    ranks.length === 0
      ? 'lower the learning rate'
      : 'look for such values in the data with hayate validate, or else lower the learning rate';
  const message = `${what}, for layer ${layer} in step ${step + 1}; ${advice}`;
  return new AllReduceError('nonFinite', message, { blamedRank: ranks[0] });
}

export function corruptFrameError(from: number, what: string): AllReduceError {
  return new AllReduceError('corruptFrame', `invalid message from rank ${from}: ${what}`, { blamedRank: from });
}

export function peerLostError(rank: number, reason: string): AllReduceError {
  return new AllReduceError('peerLost', `rank ${rank} is gone: ${reason}`, { blamedRank: rank });
}

export function unreachableError(ranks: readonly number[], timeoutMs: number, why: string): AllReduceError {
  const message = `${rankNames(ranks)} could not be reached within ${Math.round(timeoutMs / 100) / 10} s: ${why}`;
  return new AllReduceError('peerLost', message, { blamedRank: ranks[0] });
}
