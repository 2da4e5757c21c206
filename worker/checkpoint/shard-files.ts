import type { StateTensor } from '../graph/saved-model.ts';
import { joinLocation } from '../io/storage/location.ts';
import type { FileAccess, Storage } from '../io/storage/storage.ts';
import { storageError } from '../io/storage/storage-error.ts';
import { digestTensors } from './digest.ts';
import { withFile } from './file.ts';
import { encodeCheckpoint, type ShardFile, shardDigest, shardedDigest, shardFilePattern } from './format.ts';
import { replicated, sharded } from './shards.ts';
import { drainConcurrently } from './tasks/pool.ts';
import { readLayout } from './tensor-file.ts';

/** A rank's view of the ranks that save a sharded state together. */
export interface ShardWriters {
  rank: number;
  /** Access to the storage of rank 0. */
  files: FileAccess;
  /** Resolves to the values of all ranks once all have called it with this channel. Rejects if the attempt ends. */
  allGather: (channel: string, value: string) => Promise<readonly string[]>;
}

/** The digests and shard files that a checkpoint's index file lists. */
export interface IndexEntries {
  /** In the order of the tensors. Only rank 0 computes the digests of the replicated tensors. */
  digests: string[];
  shards?: ShardFile[];
}

/**
 * Writes this rank's shards of `tensors`, unless a lower rank holds the same shards, and waits until all ranks have
 * written. The shards become part of a checkpoint only when rank 0 writes the index. File names include a digest of the
 * content, so the shards of an existing index are never overwritten with other values.
 * @param stem the name of the index, without its extension or digest
 * @throws StorageError
 */
export async function writeShards(
  tensors: readonly StateTensor[],
  { directory, stem, jobUid }: { directory: string; stem: string; jobUid: string },
  writers: ShardWriters | undefined,
): Promise<IndexEntries> {
  const whole = writers?.rank ? [] : await digestTensors(replicated(tensors));
  const shard = sharded(tensors)[0]?.shard;
  if (shard === undefined || writers === undefined) return { digests: whole };
  const fileOf = (sha256: string, index: number): ShardFile => ({
    name: `${stem}.shard-${index}-of-${shard.count}.${sha256.slice(0, 12)}.safetensors`,
    sha256,
  });
  let own = '';
  if (writers.rank < shard.count) {
    const vectors = sharded(tensors).map(({ name, data }) => ({ name, shape: [data.length], data }));
    const digests = await digestTensors(vectors);
    own = shardDigest(vectors, digests);
    const { name } = fileOf(own, shard.index);
    const content = encodeCheckpoint(jobUid, { step: 0, tensors: vectors }, digests);
    await writers.files.write(joinLocation(directory, name), content).catch((cause: unknown) => {
      throw storageError(directory, `write ${name}`, cause);
    });
  }
  const all = (await writers.allGather('shards', own)).slice(0, shard.count);
  return { digests: entryDigests(tensors, whole, all), shards: all.map(fileOf) };
}

/** Merges the digests of the replicated tensors with those of all shard files, in the order of `tensors`. */
export function entryDigests(
  tensors: readonly StateTensor[],
  whole: readonly string[],
  shards: readonly string[],
): string[] {
  const remaining = whole.values();
  const common = shardedDigest(shards);
  return tensors.map(({ shard }) => (shard ? common : (remaining.next().value ?? '')));
}

/** A file with which ranks find out at startup whether they share a volume. */
export const probeName = 'probe';

/** Removals run concurrently, since each rank has a file and a save waits for them, even during a preemption. */
const concurrentRemovals = 16;

/**
 * Removes the shard files of a directory that no index refers to: those of removed checkpoints, of replaced best models
 * and of interrupted saves. No rank may be writing shards to it meanwhile.
 */
export async function removeOrphans(directory: string, storage: Storage): Promise<void> {
  const names = new Set(await storage.list(directory));
  const orphans = new Set(
    [...names].filter((name) => {
      const stem = shardFilePattern.exec(name)?.[1];
      // A step's shards are in use if its index file exists. An attempt saves each step once, so they cannot be stale.
      return stem === undefined ? name.startsWith(probeName) : !(stem !== 'best' && names.has(`${stem}.safetensors`));
    }),
  );
  if (orphans.size === 0) return;
  for (const index of names) {
    if (!/^(best|frozen-\w+)\.safetensors$/.test(index)) continue;
    const layout = await withFile(joinLocation(directory, index), storage, readLayout);
    for (const { name } of (layout.ok && layout.value.shards) || []) orphans.delete(name);
  }
  await drainConcurrently([...orphans], concurrentRemovals, async (queue) => {
    for (const name of queue) await storage.remove(joinLocation(directory, name));
  });
}
