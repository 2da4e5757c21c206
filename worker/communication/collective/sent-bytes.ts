import {
  type AllReducePlan,
  bucketBytes,
  bucketWords,
  type Collective,
  type ScheduledBucket,
  shardedSentBytes,
} from '../types.ts';
import { programOf } from './program.ts';

/** `network` connects two pods, even if they share a node. `pod` connects two ranks of one pod, like NVLink. */
type Link = 'network' | 'pod';

/** `other` is the little data that ranks need to agree: token counts, gradient norms and votes. */
type Content = 'gradients' | 'weights' | 'other';

/** The payload that one rank has sent with one algorithm, over one kind of link, for one kind of content. */
export interface SentBytes {
  collective: Collective;
  link: Link;
  content: Content;
  bytes: number;
}

/**
 * Returns the bytes that `rank` has sent, with one entry for each combination of labels that `plan` can produce.
 * @param submissions how often each bucket of `plan` has been submitted, by the bucket's id
 */
export function sentBytes(plan: AllReducePlan, rank: number, submissions: ArrayLike<number>): SentBytes[] {
  const totals = new Map<string, SentBytes>();
  for (const bucket of plan.buckets) {
    const { collective } = bucket;
    const content = contentOf(bucket);
    const bytesByLink = bytesPerSubmission(bucket, plan, rank);
    for (const link of ['network', 'pod'] as const) {
      if (bytesByLink[link] === 0) continue;
      const key = `${collective} ${link} ${content}`;
      const earlierBytes = totals.get(key)?.bytes ?? 0;
      const bytes = earlierBytes + Math.round((submissions[bucket.id] ?? 0) * bytesByLink[link]);
      totals.set(key, { collective, link, content, bytes });
    }
  }
  return [...totals.values()];
}

function contentOf({ phase, parts }: ScheduledBucket): Content {
  if (phase === 'all-gather') return 'weights';
  return parts.length > 0 ? 'gradients' : 'other';
}

function bytesPerSubmission(bucket: ScheduledBucket, plan: AllReducePlan, rank: number): Record<Link, number> {
  const { worldSize, ranksPerHost } = plan;
  const { collective, level } = bucket;
  const bytes = { network: 0, pod: 0 };
  if (worldSize === 1 || bucket.elements === 0) return bytes;
  if (level !== undefined) return { ...bytes, [level === 'betweenPods' ? 'network' : 'pod']: shardedSentBytes(bucket) };
  if (collective === 'nccl') {
    // NCCL does not report its algorithm, so assume a ring, as NCCL's definition of bus bandwidth does. A ring leaves
    // each pod once. NCCL spreads that traffic over the pod's network adapters, so each rank gets an equal share.
    const ringBytes = (2 * (worldSize - 1) * bucketBytes(bucket)) / worldSize;
    const network = worldSize > ranksPerHost ? ringBytes / ranksPerHost : 0;
    return { network, pod: ringBytes - network };
  }
  const words = bucketWords(bucket);
  const podOf = (someRank: number) => Math.floor(someRank / ranksPerHost);
  for (const step of programOf(collective, { elements: words, chunkElements: words, rank, worldSize, ranksPerHost })) {
    if (step.kind !== 'send') continue;
    for (const peer of step.to) bytes[podOf(peer) === podOf(rank) ? 'pod' : 'network'] += 4 * step.length;
  }
  return bytes;
}
