/**
 * Ways to sum a bucket over all ranks. In the terms of MPI and NCCL, one-shot is an all-gather after which each rank
 * adds, and two-shot a reduce-scatter followed by an all-gather.
 */
export const collectives = ['one-shot', 'recursive-doubling', 'two-shot'] as const;
export type Collective = (typeof collectives)[number];

/** A variable's gradient in a bucket, or a part of it, in float32 elements. */
export interface BucketPart {
  variable: number;
  /** First element of the variable that belongs to this part. */
  first: number;
  offset: number;
  length: number;
}

/**
 * Gradients of neighbouring layers that are exchanged together, or a part of one gradient. `layer` is the lowest of
 * these layers. Its forward pass needs the sum, so buckets of lower layers are exchanged first.
 */
export interface Bucket {
  id: number;
  layer: number;
  elements: number;
  parts: readonly BucketPart[];
}

/** Constants of the cost formulas (Hockney, LogGP). They are measured at the start, and equal on all ranks. */
export interface LinkConstants {
  /** Latency of a message. */
  alphaSeconds: number;
  /**
   * Seconds per byte in each direction of a rank's link, while all ranks send. If there are several hosts, this is the
   * link between them, which the ranks of a host share.
   */
  betaSecondsPerByte: number;
  /** The same between ranks of one host; absent if the ranks have only one kind of link. */
  localBetaSecondsPerByte?: number | undefined;
  /** Seconds to add one incoming byte. */
  gammaSecondsPerByte: number;
  /** CPU seconds to send or receive a message. */
  overheadSeconds: number;
}

export interface ScheduledBucket extends Bucket {
  collective: Collective;
  /** Why this collective was chosen, in one sentence. */
  reason: string;
}

/** How many ranks there are in all, and on each host. They are numbered host by host. */
export interface Ranks {
  worldSize: number;
  ranksPerHost: number;
}

/** How gradients are exchanged. All ranks must have the same plan before the first step. */
export interface AllReducePlan extends Ranks {
  order: 'Priority' | 'FIFO';
  /** Most bytes in a message. */
  chunkBytes: number;
  /** Most bytes that a channel exchanges without a break; 4 MiB by default. */
  unitBytes?: number;
  buckets: readonly ScheduledBucket[];
}

/** The part of a plan on which costs depend. Without `chunkBytes` a message carries a whole bucket. */
export type RanksAndChunks = Ranks & Partial<Pick<AllReducePlan, 'chunkBytes'>>;
