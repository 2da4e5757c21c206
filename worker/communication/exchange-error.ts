import type { FailureClass } from '@hayate/crds/exit-codes.ts';

export type ExchangeErrorCode =
  | 'peerLost'
  | 'exchangeTimeout'
  | 'corruptFrame'
  | 'nonFinite'
  | 'portInUse'
  | 'transportMissing';

/** The class of failure (crds/exit-codes.ts) with which a worker ends, by error code. */
export const exchangeClasses = {
  peerLost: 'peerLost',
  exchangeTimeout: 'exchangeTimeout',
  corruptFrame: 'peerLost',
  nonFinite: 'nonFinite',
  portInUse: 'configuration',
  transportMissing: 'configuration',
} as const satisfies Readonly<Record<ExchangeErrorCode, FailureClass>>;

/** The exchange has failed. `blamedRank` is the rank that is missing, late, or has sent wrong data. */
export class ExchangeError extends Error {
  override readonly name = 'ExchangeError';
  readonly code: ExchangeErrorCode;
  readonly retryable: boolean;
  readonly blamedRank: number | undefined;
  constructor(
    code: ExchangeErrorCode,
    message: string,
    options: { blamedRank?: number | undefined; cause?: unknown } = {},
  ) {
    super(message, { cause: options.cause });
    this.code = code;
    this.retryable = exchangeClasses[code] === 'peerLost' || code === 'exchangeTimeout';
    this.blamedRank = options.blamedRank;
  }
}
