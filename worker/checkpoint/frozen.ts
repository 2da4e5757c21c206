import { createHash } from 'node:crypto';
import type { StateTensor } from '../graph/saved-model.ts';
import { joinLocation } from '../storage/location.ts';
import type { Storage } from '../storage/storage.ts';
import { storageError } from '../storage/storage-error.ts';
import { openFile } from './file.ts';
import { type Decoded, encodeCheckpoint, type Layout } from './format.ts';
import { type AttemptLocation, jobDirectory } from './job-directory.ts';
import { loadTensors, readLayout, type StoredTensor } from './tensor-file.ts';

/** The file is content-addressed, so a stale attempt cannot replace it with other weights. */
function frozenName(frozen: Layout['frozen']): string {
  const text = JSON.stringify(frozen.map(({ name, shape, sha256 }) => [name, shape, sha256]));
  return `frozen-${createHash('sha256').update(text).digest('hex').slice(0, 16)}.safetensors`;
}

/** Writes the frozen weights that all checkpoints of a job refer to. Throws StorageError. */
export async function writeFrozen(
  tensors: readonly StateTensor[],
  digests: readonly string[],
  location: Pick<AttemptLocation, 'directory' | 'jobUid'>,
  storage: Storage,
): Promise<void> {
  if (tensors.length === 0) return;
  const directory = jobDirectory(location);
  const name = frozenName(tensors.map((tensor, at) => ({ ...tensor, sha256: digests[at] ?? '' })));
  const content = encodeCheckpoint(location.jobUid, { step: 0, tensors }, digests);
  await storage.write(joinLocation(directory, name), content).catch((cause: unknown) => {
    throw storageError(directory, 'write the frozen weights', cause);
  });
}

/**
 * Finds the frozen weights of a checkpoint in the job's directory, or next to a copy of the checkpoint.
 * @throws StorageError if the storage is unavailable
 */
export async function openFrozen(
  checkpoint: string,
  { frozen }: Layout,
  storage: Storage,
): Promise<Decoded<StoredTensor[]>> {
  if (frozen.length === 0) return { ok: true, value: [] };
  const name = frozenName(frozen);
  const unusable = (why: string) => ({ ok: false, reason: `its frozen weights are in ${name}: ${why}` }) as const;
  const copy = await openFile(joinLocation(checkpoint, '..', name), storage);
  const file = copy.ok ? copy : await openFile(joinLocation(checkpoint, '../..', name), storage);
  if (!file.ok) return unusable(file.reason);
  const layout = await readLayout(file);
  if (!layout.ok) return unusable(layout.reason);
  if (frozenName(layout.value.tensors) !== name) return unusable('it has other weights');
  return { ok: true, value: layout.value.tensors.map((tensor) => ({ ...tensor, file })) };
}

/**
 * Reads the frozen weights of a checkpoint into `targets`.
 * @returns the reason if they are missing or corrupt
 * @throws StorageError if the storage is unavailable
 */
export async function loadFrozen(
  checkpoint: string,
  layout: Layout,
  targets: readonly StateTensor[],
  storage: Storage,
): Promise<string | undefined> {
  const stored = await openFrozen(checkpoint, layout, storage);
  return stored.ok ? await loadTensors(stored.value, targets) : stored.reason;
}
