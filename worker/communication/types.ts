/**
 * All-reduce algorithms of CPUs. One-shot is an all-gather followed by a local reduction. Two-shot is a
 * reduce-scatter followed by an all-gather.
 */
export const collectives = ['one-shot', 'recursive-doubling', 'two-shot'] as const;
/** Between GPUs, NCCL chooses the algorithm. */
export type Collective = (typeof collectives)[number] | 'nccl';

/**
 * The collectives of a sharded step, whose buckets have one row for each rank of a group.
 *
 * The bucket of an all-to-all holds two such matrices. Rank i sends row j of the first to rank j, which receives it in
 * row i of the second. A rank's own rows stay as they are.
 */
export const phases = ['reduce-scatter', 'all-gather', 'all-to-all'] as const;
export type Phase = (typeof phases)[number];

/** Where a collective runs: among the ranks of one pod, or among the ranks with the same local rank in all pods. */
export type Level = 'withinPod' | 'betweenPods';

/** In elements. Aligns parts, chunks and shards to 64 bytes, for vectorized loads. */
export const alignment = 16;

/** A range of a variable's gradient within a bucket, in elements. */
export interface BucketPart {
  variable: number;
  /** Element offset in the variable. */
  first: number;
  offset: number;
  length: number;
}

/**
 * Gradients of adjacent layers that are all-reduced together, or part of one large gradient. `layer` is the lowest of
 * these layers. Lower layers have priority, because the forward pass needs them first.
 */
export interface Bucket {
  id: number;
  layer: number;
  elements: number;
  parts: readonly BucketPart[];
  /** The bucket has no parts and holds counts from the host. See step/loss-scales.ts and step/step-skipper.ts. */
  holdsCounts?: boolean;
  /** 2 if the bucket is all-reduced in bfloat16. Defaults to 4. */
  elementBytes?: number | undefined;
  /** Set if the bucket belongs to a sharded step, and is not all-reduced. See schedule/sharding.ts. */
  phase?: Phase | undefined;
  /** Set with {@link phase}. */
  level?: Level | undefined;
  /** With {@link phase}: the number of ranks at that level. */
  shards?: number | undefined;
  /** Buckets with the same region share one buffer. Each must be awaited and read before the next is filled. */
  region?: number;
  /** The mean number of times that a step runs the collective, if that is not 1. */
  repeats?: number;
}

export function bucketBytes({ elements, elementBytes = 4 }: Pick<Bucket, 'elements' | 'elementBytes'>): number {
  return elements * elementBytes;
}

/** On CPUs, collectives move 4-byte words, which hold one float32 or two bfloat16. */
export function bucketWords(bucket: Pick<Bucket, 'elements' | 'elementBytes'>): number {
  return Math.ceil(bucketBytes(bucket) / 4);
}

/** The number of rows of a bucket. One that is all-reduced has a single row. */
export function bucketRows({ phase, shards = 1 }: Pick<Bucket, 'phase' | 'shards'>): number {
  return phase === 'all-to-all' ? 2 * shards : shards;
}

/** The bytes that each rank sends in a collective with a {@link Phase}: one row to each of its peers. */
export function shardedSentBytes(bucket: Bucket): number {
  const peers = (bucket.shards ?? 1) - 1;
  return (peers * bucketBytes(bucket)) / bucketRows(bucket);
}

/** The buckets that hold gradients, and not counts, norms or gathered weights. */
export function gradientBuckets<T extends Bucket>(buckets: readonly T[]): T[] {
  return buckets.filter(({ parts }) => parts.length > 0);
}

export interface AllReduceTime {
  bytes: number;
  seconds: number;
}

/** Cost model parameters (Hockney, LogGP). Calibrated at startup and identical on all ranks. */
export interface LinkConstants {
  /** Latency of a message. */
  alphaSeconds: number;
  /**
   * Inverse bandwidth per direction while all ranks send. With several hosts, this describes a rank's share of the
   * inter-host link.
   */
  betaSecondsPerByte: number;
  /** Inverse intra-host bandwidth. Absent if there is only one kind of link. */
  localBetaSecondsPerByte?: number | undefined;
  /** Reduction time per incoming byte. */
  gammaSecondsPerByte: number;
  /** CPU seconds to send or receive a message. */
  overheadSeconds: number;
  /**
   * NCCL's measured times, by increasing size. They replace the formulas, and `betaSecondsPerByte` is then the inverse
   * bus bandwidth of the largest.
   */
  allReduceTimes?: readonly AllReduceTime[] | undefined;
}

export interface ScheduledBucket extends Bucket {
  collective: Collective;
  /** Human-readable reason for choosing the collective. */
  reason: string;
}

/** Ranks on the same host are numbered consecutively. */
export interface Ranks {
  worldSize: number;
  ranksPerHost: number;
}

/** The communication schedule. All ranks must agree on it before the first step. */
export interface AllReducePlan extends Ranks {
  order: 'Priority' | 'FIFO';
  /** Set if the next step needs all gradients before it can update any weight, as with clipping by global norm. */
  awaitsAll?: boolean | undefined;
  /** Set if GPUs must reproduce their sums. See schedule/launches.ts. */
  fixedChunkBytes?: number | undefined;
  /** Maximum message size on CPUs. */
  chunkBytes: number;
  /** Maximum bytes that a channel reduces without preemption. Defaults to 4 MiB. */
  sliceBytes?: number;
  /** If set, a non-finite sum reaches all CPU ranks as NaN instead of failing the all-reduce. GPUs always do this. */
  propagatesNonFinite?: boolean;
  buckets: readonly ScheduledBucket[];
}

/** The fields of a plan that the cost model reads. Without `chunkBytes`, a message carries a whole bucket. */
export type RanksAndChunks = Ranks & Partial<Pick<AllReducePlan, 'chunkBytes'>>;
