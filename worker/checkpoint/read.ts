import type { TensorSpec } from '../graph/saved-model.ts';
import type { FileAccess, Storage } from '../io/storage/storage.ts';
import { StorageError } from '../io/storage/storage-error.ts';
import { digestShards, digestTensors } from './digest.ts';
import { modifiedMs, type ReadableFile, type UnusableFile, withFile } from './file.ts';
import type { Decoded, Layout } from './format.ts';
import { loadFrozen, namesOf, splitFrozen } from './frozen.ts';
import { type CheckpointFile, listCheckpoints } from './job-directory.ts';
import type { Peers } from './pieces.ts';
import { entryDigests } from './shard-files.ts';
import { replicated, sharded } from './shards.ts';
import { countersOf, type TrainingState } from './state.ts';
import { withoutSlots } from './state-buffer.ts';
import { loadTensors, openTensors, readLayout } from './tensor-file.ts';

/** A task that rank 0 sends to the other ranks while restoring a sharded checkpoint. See {@link runShardTask}. */
export type ShardTask =
  | { kind: 'load'; file: string; part: 'frozen' | 'tensors' }
  | { kind: 'digest'; part: 'frozen' | 'weights'; referenced?: readonly string[] };

export interface CheckpointRequirements {
  jobUid: string;
  /** The tensors to load into. Their names and shapes must match the checkpoint. A failed load may overwrite them. */
  initial: TrainingState;
  /** The job's total number of steps, or a function that computes it. Checkpoints from later steps are ignored. */
  steps: number | ((start: Pick<TrainingState, 'step' | 'samples'>) => number);
  /**
   * Fills `initial` with the state of step 0. If `refersToBase` is true, the base model's weights are skipped. If the
   * file of the frozen weights is corrupt, this function is called to recreate them.
   */
  initialize?: ((refersToBase: boolean) => Promise<unknown>) | undefined;
  /** Runs a task on all other ranks, and returns their results in rank order. Set only if `initial` is sharded. */
  onPeers?: ((task: ShardTask) => Promise<readonly string[]>) | undefined;
  /** Sends tensor data to the other ranks. Set only if `initial` is sharded. */
  peers?: Peers | undefined;
}

export interface CheckpointSearch {
  /** Undefined if no file is usable, or if the newest checkpoint does not match the model. */
  state: TrainingState | undefined;
  /** The newest checkpoint. `mismatch` describes how it differs from the model. */
  newest?: CheckpointFile & Pick<Layout, 'frozen' | 'referenced' | 'identity' | 'history'> & { mismatch?: string };
  /** If the saved frozen weights were unusable, says why. The weights were then recreated, and must be saved again. */
  frozenProblem?: string;
  /** The files that could not be used. If `isBeyondEnd` is true, the file is from a step after the job's last step. */
  skipped: readonly { file: string; reason: string; step: number; isBeyondEnd: boolean }[];
}

/** The maximum number of searches for a checkpoint. A search restarts if a listed file is deleted before it is read. */
const maxSearches = 5;

/**
 * The newest valid checkpoint of a job in `directory`, from any attempt. Corrupt files are skipped.
 * @throws StorageError if a file is unavailable, since falling back to an older one would discard valid progress
 */
export async function readNewest(
  directory: string,
  requirements: CheckpointRequirements,
  storage: Storage,
): Promise<CheckpointSearch> {
  for (let search = 1; ; search += 1) {
    const { hasVanishedFiles, ...found } = await searchOnce(directory, requirements, storage);
    if (!hasVanishedFiles) return found;
    if (search === maxSearches)
      throw new StorageError(
        'failed',
        `checkpoints in ${directory} are listed but cannot be opened; check the storage`,
      );
  }
}

async function searchOnce(
  directory: string,
  requirements: CheckpointRequirements,
  storage: Storage,
): Promise<CheckpointSearch & { hasVanishedFiles: boolean }> {
  const skipped: CheckpointSearch['skipped'][number][] = [];
  let hasVanishedFiles = false;
  const skip = (
    { path: file, step }: CheckpointFile,
    { reason, isGone = false }: UnusableFile,
    isBeyondEnd = false,
  ) => {
    skipped.push({ file, reason, step, isBeyondEnd });
    hasVanishedFiles ||= isGone;
  };
  const usable: { file: CheckpointFile; layout: Layout }[] = [];
  const files = await listCheckpoints({ directory, jobUid: requirements.jobUid }, storage);
  for (const file of files.sort((a, b) => b.step - a.step || b.attempt - a.attempt)) {
    const head = await withFile(file.path, storage, readLayout);
    const reason = head.ok ? jobMismatch(head.value, requirements) : undefined;
    if (!head.ok) skip(file, head);
    else if (reason !== undefined) skip(file, { ok: false, reason }, head.value.jobUid === requirements.jobUid);
    else usable.push({ file, layout: head.value });
  }
  // Trust the step in the header, since the file may have been renamed.
  usable.sort((a, b) => b.layout.step - a.layout.step);
  for (const { file, layout } of usable) {
    const { step, identity, history, frozen, referenced } = layout;
    const newest = { ...file, step, identity, history, frozen, referenced };
    const mismatch = mismatchOf(layout, requirements.initial);
    if (mismatch !== undefined) return { state: undefined, newest: { ...newest, mismatch }, skipped, hasVanishedFiles };
    const read = await withFile(file.path, storage, (opened) =>
      loadState({ ...opened, path: file.path }, requirements, storage),
    );
    if (read.ok) return { ...read.value, newest, skipped, hasVanishedFiles };
    // Check whether the checkpoint is corrupt or is being deleted. Deletion removes the index file before the shard
    // files, so a missing index file means that the checkpoint was deleted.
    skip(file, { ...read, isGone: (await modifiedMs(file.path, storage)) === undefined });
  }
  return { state: undefined, skipped, hasVanishedFiles };
}

/**
 * Validates a checkpoint and loads it into `requirements.initial`. Frozen weights that exist only in the base model's
 * files are not loaded. Throws StorageError.
 */
export async function loadState(
  file: ReadableFile & { path: string },
  requirements: CheckpointRequirements,
  storage: Storage,
): Promise<Decoded<{ state: TrainingState; frozenProblem?: string }>> {
  const layout = await readLayout(file);
  if (!layout.ok) return layout;
  const { earlyStopping } = layout.value;
  const wrong = jobMismatch(layout.value, requirements) ?? mismatchOf(layout.value, requirements.initial);
  if (wrong !== undefined) return { ok: false, reason: wrong };
  const { initial, peers } = requirements;
  const { tensors, frozen = [] } = initial;
  const onAllRanks = async (part: 'frozen' | 'tensors', own: Promise<string | undefined>) => {
    const theirs = requirements.onPeers?.({ kind: 'load', file: file.path, part }) ?? [];
    await Promise.allSettled([own, theirs]);
    return [await own, ...(await theirs)].find(Boolean);
  };
  // Load the frozen weights before the trained weights. If the frozen weights are unusable, `initialize` recreates
  // them. That call resets all weights, so it would overwrite trained weights that were already loaded.
  const frozenProblem = await onAllRanks('frozen', loadFrozen(file.path, layout.value, frozen, storage, peers));
  if (frozenProblem !== undefined && !(await reinitializeFrozen(layout.value, requirements)))
    return { ok: false, reason: frozenProblem };
  const problem = await onAllRanks('tensors', loadTensors(openTensors(file, layout.value, storage), tensors, peers));
  if (problem !== undefined) return { ok: false, reason: problem };
  const state = {
    ...countersOf(layout.value),
    tensors,
    ...(earlyStopping && { earlyStopping }),
    ...(frozen.length > 0 && { frozen }),
  };
  return { ok: true, value: { state, ...(frozenProblem !== undefined && { frozenProblem }) } };
}

/**
 * Loads or hashes this rank's shards at the request of rank 0. Rank 0 sends the unsharded tensors later.
 * @returns the digest for a `digest` task. A `load` task returns an error message, or an empty string on success.
 * @throws StorageError
 */
export async function runShardTask(
  task: ShardTask,
  state: TrainingState,
  files: FileAccess,
  peers: Peers,
): Promise<string> {
  const { tensors, frozen = [] } = state;
  const trained = task.part === 'weights' ? withoutSlots(tensors) : tensors;
  const targets = sharded(task.part === 'frozen' ? frozen : trained);
  if (task.kind === 'digest') return await digestShards(splitFrozen(targets, task.referenced ?? []).stored);
  if (targets.length === 0) return '';
  const problem = await withFile(task.file, files, async (file) => {
    const layout = await readLayout(file);
    if (!layout.ok) return layout;
    if (task.part === 'frozen') return await loadFrozen(task.file, layout.value, targets, files, peers);
    return await loadTensors(openTensors({ ...file, path: task.file }, layout.value, files), targets, peers);
  });
  return (typeof problem === 'object' ? problem.reason : problem) ?? '';
}

/**
 * Recreates the frozen weights of step 0, and returns whether they match the digests in the checkpoint. They do not
 * match if the source of the weights has changed, or if the weights are now sharded differently.
 */
async function reinitializeFrozen(
  layout: Layout,
  { initial: { frozen = [] }, initialize, onPeers }: CheckpointRequirements,
): Promise<boolean> {
  if (initialize === undefined) return false;
  await initialize(layout.referenced.length > 0);
  const referenced = namesOf(layout.referenced);
  const tensors = splitFrozen(frozen, referenced).stored;
  const theirs = (await onPeers?.({ kind: 'digest', part: 'frozen', referenced })) ?? [];
  const shards = [await digestShards(tensors), ...theirs];
  const count = sharded(tensors)[0]?.shard?.count;
  const digests = entryDigests(tensors, await digestTensors(replicated(tensors)), shards.slice(0, count));
  return layout.frozen.every(({ sha256 }, index) => sha256 === digests[index]);
}

/** Returns an error message if a checkpoint belongs to another job, or is from after this job's last step. */
function jobMismatch({ jobUid, step, samples }: Layout, requirements: CheckpointRequirements): string | undefined {
  if (jobUid !== requirements.jobUid) return `it belongs to another job (${jobUid})`;
  const steps = typeof requirements.steps === 'number' ? requirements.steps : requirements.steps({ step, samples });
  return step > steps ? `it is from step ${step}, beyond the job's ${steps} steps` : undefined;
}

function mismatchOf({ tensors, frozen, referenced }: Layout, initial: TrainingState): string | undefined {
  const expected = splitFrozen(initial.frozen ?? [], namesOf(referenced));
  return (
    modelProblem(tensors, initial.tensors) ??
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
