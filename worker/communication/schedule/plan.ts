import { type AllReducePlan, type Bucket, bucketBytes, type LinkConstants, type ScheduledBucket } from '../types.ts';
import { type AlgorithmSetting, candidates, chooseCollective } from './choose.ts';
import { allReduceSeconds } from './cost.ts';
import { fixedChunkBytes } from './launches.ts';
import { computeThreadBytes, sliceBytesFor } from './routes.ts';

export interface AllReduceInputs {
  buckets: readonly Bucket[];
  worldSize: number;
  /** Defaults to 1. Ranks on the same host are consecutive. */
  ranksPerHost?: number;
  /** Equal on all ranks: the result of mergeConstants in calibrate.ts. */
  constants: LinkConstants;
  order: AllReducePlan['order'];
  algorithm: AlgorithmSetting;
  /** See {@link AllReducePlan.awaitsAll}. */
  awaitsAll?: boolean | undefined;
  /** Defaults to `cpu`. GPUs use NCCL, and ignore the settings of algorithms, messages and threads. */
  device?: 'cpu' | 'gpu';
  /** Whether GPUs must reproduce their sums. CPUs always do. */
  deterministic?: boolean | undefined;
  /**
   * Maximum message size. The default depends on link bandwidth. It must be a multiple of 64 and at most 512 KiB,
   * since a socket must buffer three messages (collective/two-shot.ts).
   */
  chunkBytes?: number;
  /**
   * Total size of the buckets that the compute thread may reduce itself, unless another algorithm is much faster.
   * Defaults to the limit in routes.ts.
   */
  computeThreadBytes?: number;
}

/**
 * The message size. Large messages cost less CPU per byte, but on a slow link they delay the start of the reduction.
 */
function chunkBytesFor({ betaSecondsPerByte }: LinkConstants): number {
  return betaSecondsPerByte < 4e-9 ? 256 << 10 : 128 << 10;
}

/** Plans the all-reduce. All ranks need the same plan, so it depends only on inputs agreed during rendezvous. */
export function planAllReduce(inputs: AllReduceInputs): AllReducePlan {
  const { buckets, worldSize, constants, order, algorithm, chunkBytes = chunkBytesFor(constants) } = inputs;
  const ranks = { worldSize, ranksPerHost: inputs.ranksPerHost ?? 1, chunkBytes };
  const common = { ...ranks, order, ...(inputs.awaitsAll && { awaitsAll: true }) };
  if (inputs.device === 'gpu') {
    const reason = 'NCCL chooses the algorithm by size and topology';
    return {
      ...common,
      ...(inputs.deterministic && { fixedChunkBytes: fixedChunkBytes(buckets) }),
      buckets: buckets.map((bucket) => ({ ...bucket, collective: 'nccl', reason })),
    };
  }
  let remainingBytes = algorithm === 'Auto' && worldSize > 1 ? (inputs.computeThreadBytes ?? computeThreadBytes) : 0;
  // Using channels wakes the comm threads of all ranks, which in turn wake the compute threads. That costs about as
  // much as an empty all-to-all.
  const wakingSeconds = allReduceSeconds('one-shot', 0, ranks, constants);
  const chosen = buckets.map((bucket): ScheduledBucket => {
    if (bucket.phase !== undefined) return { ...bucket, collective: 'two-shot', reason: `${bucket.phase} of shards` };
    const bytes = bucketBytes(bucket);
    const [oneShot, ...others] = candidates(worldSize).map((one) => allReduceSeconds(one, bytes, ranks, constants));
    const isWorthWaking = oneShot! - Math.min(...others) > wakingSeconds;
    if (bytes > remainingBytes || isWorthWaking)
      return { ...bucket, ...chooseCollective(bytes, ranks, constants, algorithm) };
    remainingBytes -= bytes;
    return { ...bucket, collective: 'one-shot', reason: 'small enough to reduce on the compute thread' };
  });
  return { ...common, sliceBytes: sliceBytesFor(constants), buckets: chosen };
}
