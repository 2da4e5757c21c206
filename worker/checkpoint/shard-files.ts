import type { StateTensor } from '../graph/saved-model.ts';
import { joinLocation } from '../io/storage/location.ts';
import type { FileAccess, Storage } from '../io/storage/storage.ts';
import { failedTo } from '../io/storage/storage-error.ts';
import { digestTensors } from './digest.ts';
import { withFile } from './file.ts';
import { encodeCheckpoint, type ShardFile, shardDigest, shardedDigest, shardFilePattern } from './format.ts';
import { replicated, sharded } from './shards.ts';
import { drainConcurrently } from './tasks/pool.ts';
import { readLayout } from './tensor-file.ts';

/** What a rank needs to save a sharded checkpoint together with the other ranks. */
export interface ShardWriters {
  rank: number;
  /** Reads and writes files in the storage that rank 0 uses for checkpoints. */
  files: FileAccess;
  /** Resolves to every rank's `value` once all ranks have called it with `channel`. Rejects if the attempt ends. */
  allGather: (channel: string, value: string) => Promise<readonly string[]>;
}

/** The digests and shard files that a checkpoint's index file lists. */
export interface IndexEntries {
  /** One digest per tensor, in order. Only rank 0 computes the digests of the replicated tensors. */
  digests: string[];
  shards?: ShardFile[];
}

/**
 * Writes this rank's shards of `tensors`, and waits until all ranks have written their shards. If several ranks hold
 * the same shards, only the lowest rank writes them. The shards become part of a checkpoint only when rank 0 writes the
 * index file. File names include a digest of the content, so an existing checkpoint's shards never change.
 * @param stem the name of the index file, without its extension or digest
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
    await writers.files.write(joinLocation(directory, name), content).catch(failedTo(`write ${name}`, directory));
  }
  const all = (await writers.allGather('shards', own)).slice(0, shard.count);
  return { digests: entryDigests(tensors, whole, all), shards: all.map(fileOf) };
}

/**
 * Returns one digest per tensor. Each replicated tensor gets the next digest in `whole`. All sharded tensors get the
 * same digest, which combines the digests in `shards`.
 */
export function entryDigests(
  tensors: readonly StateTensor[],
  whole: readonly string[],
  shards: readonly string[],
): string[] {
  const remaining = whole.values();
  const common = shardedDigest(shards);
  return tensors.map(({ shard }) => (shard ? common : (remaining.next().value ?? '')));
}

/** The name of a test file. Ranks use it at startup to find out whether they share a volume. */
export const probeName = 'probe';

/**
 * How many files are removed at a time. A large job has many shard files, and each checkpoint save waits until the old
 * files are removed.
 */
const concurrentRemovals = 16;

/**
 * Removes the shard files that no index file refers to, and the markers of extra checkpoints that do not exist. Such
 * files are left by removed checkpoints, replaced best models and interrupted saves. No rank may write shards to
 * `directory` during the call.
 */
export async function removeOrphans(directory: string, storage: Storage): Promise<void> {
  const names = new Set(await storage.list(directory));
  const orphans = new Set(
    [...names].filter((name) => {
      const stem = (shardFilePattern.exec(name) ?? /^(step-\d+)\.extra$/.exec(name))?.[1];
      // If a step's index file exists, keep all shard files of that step. An attempt saves each step only once, so none
      // of these files can be left over from an earlier save.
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
