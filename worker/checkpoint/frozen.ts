import { createHash } from 'node:crypto';
import type { StateTensor, TensorSpec } from '../graph/saved-model.ts';
import { joinLocation } from '../io/storage/location.ts';
import type { FileAccess, Storage } from '../io/storage/storage.ts';
import { failedTo } from '../io/storage/storage-error.ts';
import { openFile } from './file.ts';
import { type Decoded, encodeCheckpoint, type Layout } from './format.ts';
import { type JobLocation, jobDirectory } from './job-directory.ts';
import type { Peers } from './pieces.ts';
import { type ShardWriters, writeShards } from './shard-files.ts';
import { loadTensors, openTensors, readLayout, type StoredTensor } from './tensor-file.ts';

export const namesOf = (tensors: readonly { name: string }[]) => tensors.map(({ name }) => name);

/**
 * Splits the frozen weights into two lists. The job writes the `stored` weights to its checkpoint directory. The
 * `referenced` weights are not written, because they are read from the base model's files.
 */
export function splitFrozen<T extends TensorSpec>(frozen: readonly T[], referencedNames: readonly string[]) {
  const names = new Set(referencedNames);
  const { stored = [], referenced = [] } = Object.groupBy(frozen, ({ name }) =>
    names.has(name) ? 'referenced' : 'stored',
  );
  return { stored, referenced };
}

/**
 * Returns the name of the file that holds the frozen weights. The name contains a hash of the weights, so that an old
 * attempt that is still running cannot overwrite the file with different weights.
 */
export function frozenName(frozen: Layout['frozen']): string {
  const text = JSON.stringify(frozen.map(({ name, shape, sha256 }) => [name, shape, sha256]));
  return `frozen-${createHash('sha256').update(text).digest('hex').slice(0, 16)}.safetensors`;
}

/**
 * Writes the frozen weights that all checkpoints of a job share. With sharded weights, every writing rank must call it.
 * @returns the digest of each weight. Checkpoints use the digests to refer to the weights.
 * @throws StorageError
 */
export async function writeFrozen(
  tensors: readonly StateTensor[],
  location: JobLocation,
  storage: Storage,
  writers?: ShardWriters,
): Promise<string[]> {
  if (tensors.length === 0) return [];
  const { jobUid } = location;
  const directory = jobDirectory(location);
  const { digests, shards } = await writeShards(tensors, { directory, stem: 'frozen', jobUid }, writers);
  if (writers?.rank) return digests;
  const name = frozenName(tensors.map((tensor, at) => ({ ...tensor, sha256: digests[at] ?? '' })));
  const content = encodeCheckpoint(jobUid, { step: 0, tensors }, digests, { shards });
  await storage.write(joinLocation(directory, name), content).catch(failedTo('write the frozen weights', directory));
  return digests;
}

/**
 * Opens a checkpoint's frozen weights. Looks for their file beside the checkpoint, and then one directory higher.
 * @throws StorageError if the storage is unavailable
 */
export async function openFrozen(
  checkpoint: string,
  { frozen }: Layout,
  storage: FileAccess,
): Promise<Decoded<StoredTensor[]>> {
  if (frozen.length === 0) return { ok: true, value: [] };
  const name = frozenName(frozen);
  const unusable = (why: string) => ({ ok: false, reason: `its frozen weights are in ${name}: ${why}` }) as const;
  let path = joinLocation(checkpoint, '..', name);
  if (!(await openFile(path, storage)).ok) path = joinLocation(checkpoint, '../..', name);
  const file = await openFile(path, storage);
  if (!file.ok) return unusable(file.reason);
  const layout = await readLayout(file);
  if (!layout.ok) return unusable(layout.reason);
  if (frozenName(layout.value.tensors) !== name) return unusable('it has other weights');
  return { ok: true, value: openTensors({ ...file, path }, layout.value, storage) };
}

/**
 * Loads a checkpoint's stored frozen weights into the matching tensors of `frozen`. See {@link loadTensors}.
 * @returns the reason if the weights are missing or corrupt
 * @throws StorageError if the storage is unavailable
 */
export async function loadFrozen(
  checkpoint: string,
  layout: Layout,
  frozen: readonly StateTensor[],
  storage: FileAccess,
  peers: Peers | undefined,
): Promise<string | undefined> {
  const targets = splitFrozen(frozen, namesOf(layout.referenced)).stored;
  if (targets.length === 0) return undefined;
  const stored = await openFrozen(checkpoint, layout, storage);
  return stored.ok ? await loadTensors(stored.value, targets, peers) : stored.reason;
}
