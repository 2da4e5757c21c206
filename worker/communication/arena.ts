import { formatBytes } from '../format.ts';
import { scratchBytes } from './reduce/kernel.ts';
import type { Route } from './schedule/routes.ts';
import { stateBytes } from './shared-state.ts';
import { type AllReducePlan, bucketWords } from './types.ts';

/** Addresses of one thread's private buffers. */
export interface ThreadSlots {
  scratch: number;
  /** Three message headers: sent, received and expected. */
  headers: number;
  /** The last message from rank r is at received + r · receivedStride. */
  received: number;
  receivedStride: number;
}

/** Layout of the memory that the threads of a rank share. Addresses are in bytes. */
export interface Arena {
  bytes: number;
  /** Address of each bucket's gradients, which are reduced in place. */
  buckets: readonly number[];
  channels: readonly ThreadSlots[];
  computeThread: ThreadSlots;
}

export const headerBytes = 32;

/** Lays out the memory for `plan`. Throws if it exceeds the 4 GiB that WebAssembly can address. */
export function layOutArena(
  { buckets, worldSize, chunkBytes }: AllReducePlan,
  routes: readonly Route[],
  channels: number,
): Arena {
  let end = 0;
  const take = (bytes: number) => {
    const start = end;
    end += Math.ceil(bytes / 64) * 64;
    return start;
  };
  take(stateBytes(buckets.length));
  const thread = (maxBytes: number): ThreadSlots => {
    const receivedStride = Math.ceil(maxBytes / 64) * 64;
    return {
      scratch: take(scratchBytes(worldSize)),
      headers: take(3 * headerBytes),
      received: take(worldSize * receivedStride),
      receivedStride,
    };
  };
  const ofSmallBuckets = buckets.map((bucket, id) =>
    routes[id]!.by === 'computeThread' && worldSize > 1 ? 4 * bucketWords(bucket) : 0,
  );
  const arena = {
    channels: Array.from({ length: channels }, () => thread(chunkBytes)),
    computeThread: thread(Math.max(0, ...ofSmallBuckets)),
  };
  const regions = Map.groupBy(buckets, ({ id, region }) => region ?? `bucket ${id}`);
  const addresses: number[] = [];
  for (const sharing of regions.values()) {
    const address = take(4 * Math.max(...sharing.map(bucketWords)));
    for (const { id } of sharing) addresses[id] = address;
  }
  if (end > 2 ** 32)
    throw new RangeError(
      `the all-reduce needs ${formatBytes(end)} of shared memory, but the limit is 4 GiB; set memory.sharding, or use a model with fewer parameters`,
    );
  return { bytes: end, ...arena, buckets: addresses };
}
