/**
 * The all-reduce algorithms for CPUs. One-shot is an all-gather followed by a local reduction. Two-shot is a
 * reduce-scatter followed by an all-gather.
 */
export const collectives = ['one-shot', 'recursive-doubling', 'two-shot'] as const;
/** GPUs always use `nccl`, which leaves the choice of algorithm to NCCL. */
export type Collective = (typeof collectives)[number] | 'nccl';

/**
 * The collectives of sharded training. Their buckets are matrices with one row for each participating rank.
 *
 * An all-to-all bucket holds a send matrix followed by a receive matrix. Row j of rank i's send matrix arrives in row i
 * of rank j's receive matrix. A rank sends nothing to itself.
 */
export const phases = ['reduce-scatter', 'all-gather', 'all-to-all'] as const;
export type Phase = (typeof phases)[number];

/** Which ranks take part in a collective: the ranks of one pod, or the ranks with the same local rank in all pods. */
export type Level = 'withinPod' | 'betweenPods';

/** Bucket parts, chunks and shards are aligned to this many elements (64 bytes), for vectorized loads. */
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
 * A buffer that is all-reduced as a unit. It holds the gradients of adjacent layers, or part of one large gradient.
 * `layer` is the bucket's earliest layer. Earlier layers are reduced first, as the next forward pass needs them first.
 */
export interface Bucket {
  id: number;
  layer: number;
  elements: number;
  parts: readonly BucketPart[];
  /** If set, the bucket holds host-side counts, such as token counts, and no gradients. See step/micro-batches.ts. */
  holdsCounts?: boolean;
  /** 2 if the bucket is all-reduced in bfloat16. Defaults to 4. */
  elementBytes?: number | undefined;
  /** With sharded training, the collective that runs instead of an all-reduce. See schedule/sharding.ts. */
  phase?: Phase | undefined;
  /** Set only if {@link phase} is set. */
  level?: Level | undefined;
  /** The number of ranks that take part in the collective. Set only if {@link phase} is set. */
  shards?: number | undefined;
  /** Buckets with the same `region` number share one buffer. Read each bucket before filling the next bucket. */
  region?: number;
  /** Set if the collective runs once before the first step, and not in the steps. */
  runsOnlyAtStartup?: boolean;
}

export function bucketBytes({ elements, elementBytes = 4 }: Pick<Bucket, 'elements' | 'elementBytes'>): number {
  return elements * elementBytes;
}

/** The bucket's size in 4-byte words, the unit of CPU collectives. A word holds one float32 or two bfloat16 values. */
export function bucketWords(bucket: Pick<Bucket, 'elements' | 'elementBytes'>): number {
  return Math.ceil(bucketBytes(bucket) / 4);
}

/** The number of rows in a bucket's matrix. An all-reduce bucket has a single row. */
export function bucketRows({ phase, shards = 1 }: Pick<Bucket, 'phase' | 'shards'>): number {
  return phase === 'all-to-all' ? 2 * shards : shards;
}

/** The bytes that a rank sends in a reduce-scatter, all-gather or all-to-all: one row of the bucket to each peer. */
export function shardedSentBytes(bucket: Bucket): number {
  const peers = (bucket.shards ?? 1) - 1;
  return (peers * bucketBytes(bucket)) / bucketRows(bucket);
}

/** Selects the buckets that hold gradients. Other buckets hold counts, norms or gathered weights. */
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
   * Inverse bandwidth in each direction while all ranks send. With several hosts, the bandwidth is one rank's share of
   * the link between hosts.
   */
  betaSecondsPerByte: number;
  /** Inverse intra-host bandwidth. Absent if there is only one kind of link. */
  localBetaSecondsPerByte?: number | undefined;
  gammaSecondsPerByte: number;
  /** CPU seconds to send or receive a message. */
  overheadSeconds: number;
  /**
   * Measured NCCL all-reduce times, in order of increasing size. If set, they replace the cost model's formulas.
   * `betaSecondsPerByte` is then the inverse bus bandwidth of the largest all-reduce.
   */
  allReduceTimes?: readonly AllReduceTime[] | undefined;
}

export interface ScheduledBucket extends Bucket {
  collective: Collective;
  reason: string;
}

/** Ranks on the same host are numbered consecutively. */
export interface Ranks {
  worldSize: number;
  ranksPerHost: number;
}

/** `Priority` sends first what the next forward pass needs first. `FIFO` sends gradients as they become ready. */
export type Order = 'Priority' | 'FIFO';

/** The communication schedule. All ranks must agree on it before the first step. */
export interface AllReducePlan extends Ranks {
  /** The order in which training starts. */
  order: Order;
  /** Set if the ranks try both orders: the id of the bucket that sums their times. See schedule/order-trial.ts. */
  trialBucket?: number | undefined;
  /** Set if the next step needs all gradients before it can update any weight, as with clipping by global norm. */
  awaitsAll?: boolean | undefined;
  /** The chunk size of a deterministic GPU run. Fixed chunks make NCCL sums reproducible. See schedule/launches.ts. */
  fixedChunkBytes?: number | undefined;
  /** Maximum message size on CPUs. */
  chunkBytes: number;
  /** Large buckets are reduced in slices of this size. An urgent bucket can run between two slices. Default: 4 MiB. */
  sliceBytes?: number;
  /**
   * By default, a CPU all-reduce fails if a sum is not finite. If this flag is set, all ranks receive NaN instead. A
   * GPU all-reduce always behaves as if the flag were set.
   */
  propagatesNonFinite?: boolean;
  buckets: readonly ScheduledBucket[];
}

/** The fields of a plan that the cost model reads. Without `chunkBytes`, a message carries a whole bucket. */
export type RanksAndChunks = Ranks & Partial<Pick<AllReducePlan, 'chunkBytes'>>;
