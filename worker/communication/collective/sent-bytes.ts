import { type AllReducePlan, bucketBytes, type Collective, type ScheduledBucket, shardedSentBytes } from '../types.ts';
import { programOf } from './program.ts';

export type SentBytes = Readonly<Partial<Record<Collective, number>>>;

/** The bytes that one rank sends in `steps` steps, for each collective algorithm. Empty if `plan` is undefined. */
export function sentBytes(plan: AllReducePlan | undefined, rank: number, steps: number): SentBytes {
  const bytes: Partial<Record<Collective, number>> = {};
  if (plan === undefined) return bytes;
  for (const bucket of plan.buckets)
    bytes[bucket.collective] =
      (bytes[bucket.collective] ?? 0) + Math.round(steps * (bucket.repeats ?? 1) * bytesPerStep(bucket, plan, rank));
  return bytes;
}

function bytesPerStep(bucket: ScheduledBucket, { worldSize, ranksPerHost }: AllReducePlan, rank: number): number {
  const { collective, shards, elements, elementBytes = 4 } = bucket;
  if (worldSize === 1 || elements === 0) return 0;
  if (shards !== undefined) return shardedSentBytes(bucket);
  // NCCL does not report its algorithm, so assume a ring. NCCL's definition of bus bandwidth assumes a ring too.
  if (collective === 'nccl') return (2 * (worldSize - 1) * bucketBytes(bucket)) / worldSize;
  const shape = { elements, chunkElements: elements, rank, worldSize, ranksPerHost };
  const program = programOf(collective, shape);
  return program.reduce(
    (sum, step) => sum + (step.kind === 'send' ? elementBytes * step.length * step.to.length : 0),
    0,
  );
}
