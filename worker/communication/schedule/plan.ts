import { type AllReducePlan, type Bucket, bucketBytes, type LinkConstants, type ScheduledBucket } from '../types.ts';
import { type AlgorithmSetting, candidates, chooseCollective } from './choose.ts';
import { allReduceSeconds } from './cost.ts';
import { fixedChunkBytes } from './launches.ts';
import { trialBucket } from './order-trial.ts';
import { computeThreadBytes, sliceBytesFor } from './routes.ts';

/*
 * Scheduled all-reduce: the plan for sending a step's gradients.
 *
 * Gradient buckets are sent while the backward pass runs, and the bucket that the next forward pass needs first has
 * priority. choose.ts selects the algorithm for each bucket by its size. On CPUs, a channel thread takes the most
 * urgent bucket that is ready. On GPUs, NCCL selects the algorithm and cannot be preempted, so launches.ts plans the
 * order and the interruptions in advance. See docs/design/communication.md.
 */

export interface AllReduceInputs {
  buckets: readonly Bucket[];
  worldSize: number;
  /** Defaults to 1. Ranks on the same host are consecutive. */
  ranksPerHost?: number;
  /** The measured latency and bandwidth. They must be equal on all ranks; see `mergeConstants` in calibrate.ts. */
  constants: LinkConstants;
  order: AllReducePlan['order'];
  /** Adds a bucket for the trial of both orders. */
  hasTrial?: boolean;
  algorithm: AlgorithmSetting;
  awaitsAll?: boolean | undefined;
  /** Defaults to `cpu`. With `gpu`, NCCL is used, and the algorithm, message size and thread settings are ignored. */
  device?: 'cpu' | 'gpu';
  /** Whether sums on GPUs must be bitwise reproducible. Sums on CPUs are always reproducible. */
  deterministic?: boolean | undefined;
  /**
   * The maximum message size. It must be a multiple of 64 and at most 512 KiB, since a socket must buffer three
   * messages (collective/two-shot.ts). The default depends on the link's bandwidth.
   */
  chunkBytes?: number;
  /**
   * The compute thread all-reduces small buckets itself, up to this many bytes in total. The default is in routes.ts.
   * If the communication threads would be much faster for a small bucket, they get that bucket anyway.
   */
  computeThreadBytes?: number;
}

/** Chooses the message size. Large messages cost less CPU per byte, but on a slow link they delay the reduction. */
function chunkBytesFor({ betaSecondsPerByte }: LinkConstants): number {
  return betaSecondsPerByte < 4e-9 ? 256 << 10 : 128 << 10;
}

/** Plans the all-reduce. `inputs` must be equal on all ranks, so that every rank computes the same plan. */
export function planAllReduce(inputs: AllReduceInputs): AllReducePlan {
  const { worldSize, constants, order, algorithm, chunkBytes = chunkBytesFor(constants) } = inputs;
  const trial = inputs.hasTrial ? trialBucket(inputs.buckets.length) : undefined;
  const buckets = trial ? [...inputs.buckets, trial] : inputs.buckets;
  const ranks = { worldSize, ranksPerHost: inputs.ranksPerHost ?? 1, chunkBytes };
  const common = {
    ...ranks,
    order,
    ...(trial && { trialBucket: trial.id }),
    ...(inputs.awaitsAll && { awaitsAll: true }),
  };
  if (inputs.device === 'gpu') {
    const reason = 'NCCL chooses the algorithm by size and topology';
    return {
      ...common,
      ...(inputs.deterministic && { fixedChunkBytes: fixedChunkBytes(buckets) }),
      buckets: buckets.map((bucket) => ({ ...bucket, collective: 'nccl', reason })),
    };
  }
  let remainingBytes = algorithm === 'Auto' && worldSize > 1 ? (inputs.computeThreadBytes ?? computeThreadBytes) : 0;
  // Estimate the overhead of handing a bucket to the communication threads. On every rank, these threads must wake up,
  // and must later wake the compute thread. That takes about as long as an all-reduce of 0 bytes.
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
