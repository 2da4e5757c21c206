import type { StateTensor, TensorSpec } from '../graph/saved-model.ts';
import type { FileAccess, Storage } from '../io/storage/storage.ts';
import { StorageError } from '../io/storage/storage-error.ts';
import { digestShards, digestTensors } from './digest.ts';
import { withFile } from './file.ts';
import type { Layout } from './format.ts';
import { loadFrozen, namesOf, openFrozen, splitFrozen } from './frozen.ts';
import { type CheckpointFile, type JobLocation, listCheckpoints } from './job-directory.ts';
import type { Migration } from './migration.ts';
import type { Peers } from './pieces.ts';
import { entryDigests } from './shard-files.ts';
import { replicated, sharded } from './shards.ts';
import type { StateLayout } from './state-buffer.ts';
import { loadTensors, openTensors, readLayout } from './tensor-file.ts';

/** A checkpoint file with its header, or with the reason why the header cannot be read. */
export type FoundCheckpoint = CheckpointFile & ({ layout: Layout } | { layout?: undefined; problem: string });

/** The maximum number of listings. A directory is listed again if a listed file is deleted before it is read. */
const maxListings = 5;

/**
 * Reads the headers of a job's checkpoints, from all attempts. It reads no tensor.
 * @throws StorageError if a file is unavailable, since falling back to an older one would discard valid progress
 */
export async function findCheckpoints(job: JobLocation, storage: Storage): Promise<FoundCheckpoint[]> {
  for (let listing = 0; listing < maxListings; listing++) {
    let hasVanishedFiles = false;
    const found = await Array.fromAsync(await listCheckpoints(job, storage), async (file) => {
      const header = await withFile(file.path, storage, readLayout);
      // Trust the step in the header, since the file may have been renamed.
      if (header.ok) return { ...file, step: header.value.step, layout: header.value };
      hasVanishedFiles ||= 'isGone' in header;
      return { ...file, problem: header.reason };
    });
    if (!hasVanishedFiles) return found;
  }
  const message = `checkpoints in ${job.directory} are listed but cannot be opened; check the storage`;
  throw new StorageError('failed', message);
}

/**
 * Fills the trained tensors or the stored frozen weights of `state` from a checkpoint, and verifies them. If `state`
 * has shards, all ranks must call it concurrently. See {@link loadTensors}.
 * @returns the reason if a file is missing or corrupt
 * @throws StorageError
 */
export async function loadCheckpointPart(
  path: string,
  part: 'frozen' | 'tensors',
  state: StateLayout<StateTensor>,
  files: FileAccess,
  peers?: Peers,
): Promise<string | undefined> {
  const targets = state[part] ?? [];
  if (targets.length === 0) return undefined;
  const problem = await withFile(path, files, async (file) => {
    const layout = await readLayout(file);
    if (!layout.ok) return layout;
    if (part === 'frozen') return await loadFrozen(path, layout.value, targets, files, peers);
    return await loadTensors(openTensors({ ...file, path }, layout.value, files), targets, peers);
  });
  return typeof problem === 'object' ? problem.reason : problem;
}

/** Like {@link loadCheckpointPart}, for a checkpoint whose tensors have other names or are in the other part. */
export async function loadMigratedPart(
  { path, migration }: { path: string; migration: Migration },
  part: 'frozen' | 'tensors',
  state: StateLayout<StateTensor>,
  files: FileAccess,
  peers?: Peers,
): Promise<string | undefined> {
  const problem = await withFile(path, files, async (file) => {
    const layout = await readLayout(file);
    if (!layout.ok) return layout;
    const frozen = await openFrozen(path, layout.value, files);
    if (!frozen.ok) return frozen;
    const stored = [...openTensors({ ...file, path }, layout.value, files), ...frozen.value];
    const byName = new Map(stored.map((tensor) => [tensor.name, tensor]));
    const targets = (state[part] ?? []).filter(({ name }) => migration[name]);
    // Rename the sources and not the targets, because ranks send each other pieces under the names of their state.
    const renamed = Object.entries(migration).flatMap(([name, former]) => {
      const tensor = byName.get(former);
      return tensor === undefined ? [] : [{ ...tensor, name }];
    });
    return await loadTensors(renamed, targets, peers);
  });
  return typeof problem === 'object' ? problem.reason : problem;
}

/**
 * Whether the frozen weights of all ranks have the digests that a checkpoint has recorded. They do not if their source
 * has changed, or if they are now sharded differently. All ranks must call it concurrently.
 * @param referenced the names of the frozen weights that the checkpoint does not store
 * @param layout set on rank 0 only. The other ranks return true.
 */
export async function hasFrozenWeightsOf(
  { frozen = [] }: StateLayout<StateTensor>,
  referenced: readonly string[],
  layout: Layout | undefined,
  allGather: (digest: string) => Promise<readonly string[]>,
): Promise<boolean> {
  const tensors = splitFrozen(frozen, referenced).stored;
  const shards = await allGather(await digestShards(tensors));
  if (layout === undefined) return true;
  const count = sharded(tensors)[0]?.shard?.count;
  const digests = entryDigests(tensors, await digestTensors(replicated(tensors)), shards.slice(0, count));
  return layout.frozen.every(({ sha256 }, index) => sha256 === digests[index]);
}

/** Describes the first tensor whose name or shape differs between a checkpoint and `state`. */
export function modelMismatch({ tensors, frozen, referenced }: Layout, state: StateLayout): string | undefined {
  const expected = splitFrozen(state.frozen ?? [], namesOf(referenced));
  return (
    modelProblem(tensors, state.tensors) ??
    modelProblem(frozen, expected.stored) ??
    modelProblem(referenced, expected.referenced)
  );
}

function modelProblem(actual: readonly TensorSpec[], expected: readonly TensorSpec[]): string | undefined {
  for (const [i, { name, shape }] of expected.entries()) {
    const found = actual[i];
    if (found?.name !== name) return `model mismatch: ${found?.name ?? 'nothing'} where this one has ${name}`;
    if (found.shape.join() !== shape.join()) {
      return `model mismatch: ${name} is [${found.shape.join(', ')}] there and [${shape.join(', ')}] here`;
    }
  }
  const extra = actual[expected.length];
  return extra === undefined ? undefined : `model mismatch: it has ${extra.name}, which this one lacks`;
}
