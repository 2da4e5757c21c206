import { rankNames } from '../format.ts';
import { AllReduceError } from './all-reduce-error.ts';

/** The exchange has waited for `rank` for too long, in `step` of the training (from 0). */
export function timedOut(
  { rank, bucket, layer, step }: { rank: number; bucket: number; layer: number; step: number },
  timeoutMs: number,
): AllReduceError {
  const sentence =
    `rank ${rank} sent nothing for the gradients of layer ${layer} (bucket ${bucket}) in step ${step + 1} ` +
    `within ${timeoutMs / 1000} s; look at its log, or raise communication.timeoutSeconds if its steps take that long`;
  return new AllReduceError('allReduceTimeout', sentence, { blamedRank: rank });
}

/**
 * A sum in `step` (from 0) is NaN or infinite. `ranks` have contributed such numbers. If there are none, the sum of
 * finite numbers was too large.
 */
export function notFinite(ranks: readonly number[], worldSize: number, layer: number, step: number): AllReduceError {
  const who = ranks.length === worldSize ? 'all ranks' : rankNames(ranks);
  const what =
    ranks.length === 0
      ? 'the gradients of all ranks are finite, but too large to be added'
      : `${who} computed gradients that are NaN or infinite`;
  const advice = ranks.length === 0 ? 'lower the learning rate' : 'lower the learning rate, or check the data for NaN';
  const sentence = `${what}, for layer ${layer} in step ${step + 1}; ${advice}`;
  return new AllReduceError('nonFinite', sentence, { blamedRank: ranks[0] });
}

export function unusable(from: number, what: string): AllReduceError {
  return new AllReduceError('corruptFrame', `a message of rank ${from} cannot be used: ${what}`, { blamedRank: from });
}

export function lost(rank: number, reason: string): AllReduceError {
  return new AllReduceError('peerLost', `rank ${rank} is gone: ${reason}`, { blamedRank: rank });
}

export function unreachable(ranks: readonly number[], timeoutMs: number, why: string): AllReduceError {
  const sentence = `${rankNames(ranks)} could not be reached within ${Math.round(timeoutMs / 100) / 10} s: ${why}`;
  return new AllReduceError('peerLost', sentence, { blamedRank: ranks[0] });
}
