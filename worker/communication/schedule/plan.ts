import type { AllReducePlan, Bucket, LinkConstants, ScheduledBucket } from '../types.ts';
import { type AlgorithmSetting, candidates, choose } from './choose.ts';
import { allReduceSeconds } from './cost.ts';
import { computeThreadBytes, unitBytesOver } from './routes.ts';

export interface AllReduceInputs {
  buckets: readonly Bucket[];
  worldSize: number;
  /** 1 by default. Ranks are numbered host by host. */
  ranksPerHost?: number;
  /** Equal on all ranks: the result of mergeConstants in calibrate.ts. */
  constants: LinkConstants;
  order: AllReducePlan['order'];
  algorithm: AlgorithmSetting;
  /**
   * Most bytes in a message; by default this follows from the speed of the link. For threads it is a multiple of 64 and
   * at most 512 KiB, since a socket must hold three messages (collective/two-shot.ts).
   */
  chunkBytes?: number;
  /**
   * The compute thread itself exchanges buckets of so many bytes in all, unless another way is much faster. See
   * routes.ts.
   */
  computeThreadBytes?: number;
}

/**
 * Large messages need less CPU time for a byte. But the first one of a bucket must have arrived before anything is
 * added, which takes long on a slow link.
 */
function chunkBytesOver({ betaSecondsPerByte }: LinkConstants): number {
  return betaSecondsPerByte < 4e-9 ? 256 << 10 : 128 << 10;
}

/**
 * Sizes by the device that computes the gradients. GPUs send whole buckets, and threads of the host send nothing for
 * them.
 */
export const sizes: Readonly<Record<'cpu' | 'gpu', Pick<AllReduceInputs, 'chunkBytes' | 'computeThreadBytes'>>> = {
  cpu: { computeThreadBytes },
  gpu: { chunkBytes: 2 ** 32 },
};

/** Plans the exchange. All ranks need the same plan, so it follows only from what they have agreed on. */
export function planAllReduce(inputs: AllReduceInputs): AllReducePlan {
  const { buckets, worldSize, constants, order, algorithm, chunkBytes = chunkBytesOver(constants) } = inputs;
  const ranks = { worldSize, ranksPerHost: inputs.ranksPerHost ?? 1, chunkBytes };
  let room = algorithm === 'Auto' && worldSize > 1 ? (inputs.computeThreadBytes ?? 0) : 0;
  // A bucket for channels wakes the channels of all ranks, and these wake the compute threads. That takes about as long as an
  // empty message from every rank to every other.
  const wakingSeconds = allReduceSeconds('one-shot', 0, ranks, constants);
  const chosen = buckets.map((bucket): ScheduledBucket => {
    const bytes = 4 * bucket.elements;
    const [gathering, ...others] = candidates(worldSize).map((one) => allReduceSeconds(one, bytes, ranks, constants));
    const isWorthWaking = gathering! - Math.min(...others) > wakingSeconds;
    if (bytes > room || isWorthWaking) return { ...bucket, ...choose(bytes, ranks, constants, algorithm) };
    room -= bytes;
    return { ...bucket, collective: 'one-shot', reason: 'so small that no other thread is woken for it' };
  });
  return { ...ranks, order, unitBytes: unitBytesOver(constants), buckets: chosen };
}
