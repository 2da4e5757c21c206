import type { FailureClass } from '@hayate/crds/exit-codes.ts';

export type AllReduceErrorCode =
  | 'peerLost'
  | 'allReduceTimeout'
  | 'corruptFrame'
  | 'nonFinite'
  | 'portInUse'
  | 'transportMissing';

/** The class of failure (crds/exit-codes.ts) with which a worker ends, by error code. */
export const allReduceClasses = {
  peerLost: 'peerLost',
  allReduceTimeout: 'allReduceTimeout',
  corruptFrame: 'peerLost',
  nonFinite: 'nonFinite',
  portInUse: 'configuration',
  transportMissing: 'configuration',
} as const satisfies Readonly<Record<AllReduceErrorCode, FailureClass>>;

/** The exchange has failed. `blamedRank` is the rank that is missing, late, or has sent wrong data. */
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
    this.retryable = allReduceClasses[code] === 'peerLost' || code === 'allReduceTimeout';
    this.blamedRank = options.blamedRank;
  }
}
