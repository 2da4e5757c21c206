import { hasHostGroups } from '../collective/groups.ts';
import type { Collective, LinkConstants, Ranks, RanksAndChunks } from '../types.ts';

/**
 * Duration of an all-reduce of `bytes` on idle links. See docs/concepts/algorithms.md for the formulas.
 *
 * They follow Thakur, Rabenseifner, Gropp, "Optimization of Collective Communication Operations in MPICH", IJHPCA
 * 19(1), 2005, with the per-message overhead o from LogGP (Alexandrov et al., SPAA 1995).
 */
export function allReduceSeconds(
  collective: Collective,
  bytes: number,
  ranks: RanksAndChunks,
  constants: LinkConstants,
): number {
  const { alphaSeconds: alpha, betaSecondsPerByte: beta, gammaSecondsPerByte: gamma, overheadSeconds: o } = constants;
  const { localBetaSecondsPerByte: localBeta = beta } = constants;
  const { worldSize } = ranks;
  const local = Math.min(ranks.ranksPerHost, worldSize);
  const peers = worldSize - 1;
  if (peers === 0) return 0;
  /** Seconds to send a byte to every other rank. */
  const toAll = (worldSize - local) * beta + (local - 1) * localBeta;
  switch (collective) {
    case 'one-shot':
      return alpha + 2 * peers * o + bytes * (toAll + peers * gamma);
    case 'recursive-doubling': {
      const [rounds, localRounds] = [Math.log2(worldSize), Math.log2(local)];
      const sending = (rounds - localRounds) * beta + localRounds * localBeta;
      // Unlike the other collectives, chunks are not pipelined: each completes all rounds before the next starts.
      const chunks = Math.max(1, Math.ceil(bytes / (ranks.chunkBytes ?? Infinity)));
      return chunks * rounds * (alpha + 2 * o) + bytes * (sending + rounds * gamma);
    }
    case 'two-shot': {
      const reduction = (peers / worldSize) * gamma;
      if (!hasHostGroups(ranks)) return 2 * alpha + 4 * peers * o + bytes * ((2 / worldSize) * toAll + reduction);
      const hosts = worldSize / local;
      const sending = (2 / local) * ((local - 1) * localBeta + ((hosts - 1) / hosts) * beta);
      return 4 * alpha + 4 * (local + hosts - 2) * o + bytes * (sending + reduction);
    }
  }
}

/** Lower bound on the link time of any collective. With several hosts, only the inter-host link counts. */
export function minSeconds(bytes: number, { worldSize, ranksPerHost }: Ranks, constants: LinkConstants): number {
  const { betaSecondsPerByte, localBetaSecondsPerByte = betaSecondsPerByte } = constants;
  const hosts = worldSize / ranksPerHost;
  return hosts > 1
    ? ((2 * (hosts - 1)) / worldSize) * bytes * betaSecondsPerByte
    : ((2 * (worldSize - 1)) / worldSize) * bytes * localBetaSecondsPerByte;
}
