import { formatBytes, formatSeconds } from '../../format.ts';
import { isPowerOfTwo } from '../collective/groups.ts';
import { type Collective, collectives, type LinkConstants, type RanksAndChunks } from '../types.ts';
import { allReduceSeconds } from './cost.ts';

export type AlgorithmSetting = 'Auto' | 'OneShot' | 'TwoShot';

export interface Choice {
  collective: Collective;
  reason: string;
}

/** Selects the algorithm that all-reduces a bucket of `bytes` fastest on CPUs. On GPUs, NCCL selects it. */
export function chooseCollective(
  bytes: number,
  ranks: RanksAndChunks,
  constants: LinkConstants,
  algorithm: AlgorithmSetting,
): Choice {
  if (algorithm !== 'Auto')
    return { collective: settings[algorithm], reason: `communication.algorithm is ${algorithm}` };
  if (ranks.worldSize === 1) return { collective: 'one-shot', reason: 'a single rank needs no all-reduce' };
  const [best, ...others] = candidates(ranks.worldSize)
    .map((collective) => ({ collective, seconds: allReduceSeconds(collective, bytes, ranks, constants) }))
    .toSorted((a, b) => a.seconds - b.seconds);
  const { collective, seconds } = best!;
  const alternatives = others.map((other) => `${formatSeconds(other.seconds)} by ${other.collective}`).join(', ');
  const what = `${formatBytes(bytes)} over ${ranks.worldSize} ranks`;
  return { collective, reason: `${what}: takes ${formatSeconds(seconds)}; would take ${alternatives}` };
}

const settings = { OneShot: 'one-shot', TwoShot: 'two-shot' } as const;

/**
 * Returns the all-reduce algorithms that can be used with `worldSize` ranks, one-shot first. All of them add values in
 * the same order. With two ranks, recursive doubling is omitted, because it is identical to one-shot.
 */
export function candidates(worldSize: number): readonly Collective[] {
  return collectives.filter((one) => one !== 'recursive-doubling' || (worldSize > 2 && isPowerOfTwo(worldSize)));
}
