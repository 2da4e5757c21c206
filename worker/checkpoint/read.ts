import { setImmediate as breathe } from 'node:timers/promises';
import type { StateTensor } from '../graph/saved-model.ts';
import type { SourceFile } from '../program/source-files.ts';
import type { Convolutions } from './convolutions.ts';
import type { Storage } from './directory.ts';
import { readBytes, type Unusable, withFile } from './file.ts';
import { type Decoded, decodeLayout, decodeTensor, headBytes, type Layout, prefixBytes } from './format.ts';
import type { History } from './history.ts';
import { type CheckpointFile, checkpointsOf } from './job-folder.ts';
import type { TrainingState } from './state.ts';

/** What a checkpoint must match to be used. */
export interface Wanted {
  jobUid: string;
  /** State at step 0 of the model as built: names and shapes that a checkpoint must have. */
  initial: TrainingState;
  /** Steps of the whole training; a checkpoint beyond them belongs to another setting. */
  steps: number;
}

/** The checkpoint to go on from, if there is one. */
export interface Found {
  /** Undefined if no file can be used, or if the newest checkpoint is of another model. */
  state: TrainingState | undefined;
  /** The newest checkpoint; `mismatch` says why it is not of this model. */
  newest?: CheckpointFile & { program: readonly SourceFile[]; history: History | undefined; mismatch?: string };
  /** Files that could not be used, each with its reason. */
  skipped: readonly { file: string; reason: string }[];
}

/** How often to search if files vanish meanwhile: a worker of an earlier attempt may still write, and remove old files. */
const maxSearches = 5;

/** The newest valid checkpoint of a job in `directory`, from any attempt. Throws StorageError if it cannot be listed. */
export async function readNewest(directory: string, wanted: Wanted, storage: Storage): Promise<Found> {
  for (let search = 1; ; search += 1) {
    const { hasMissed, ...found } = await lookForNewest(directory, wanted, storage);
    if (!hasMissed || search === maxSearches) return found;
  }
}

async function lookForNewest(
  directory: string,
  wanted: Wanted,
  storage: Storage,
): Promise<Found & { hasMissed: boolean }> {
  const skipped: { file: string; reason: string }[] = [];
  let hasMissed = false;
  const skip = ({ path: file }: CheckpointFile, { reason, isGone = false }: Unusable) => {
    skipped.push({ file, reason });
    hasMissed ||= isGone;
  };
  const usable: { file: CheckpointFile; layout: Layout }[] = [];
  const files = await checkpointsOf({ directory, jobUid: wanted.jobUid }, storage);
  for (const file of files.sort((a, b) => b.step - a.step || b.attempt - a.attempt)) {
    const head = await readHead(file.path, storage);
    const reason = head.ok ? foreign(head.value, wanted) : undefined;
    if (!head.ok) skip(file, head);
    else if (reason !== undefined) skip(file, { ok: false, reason });
    else usable.push({ file, layout: head.value });
  }
  // The step in a file's header counts, not the one in its name: somebody may have renamed it.
  usable.sort((a, b) => b.layout.step - a.layout.step);
  for (const { file, layout } of usable) {
    const newest = { ...file, step: layout.step, program: layout.program ?? [], history: layout.history };
    const mismatch = mismatchOf(layout, wanted.initial);
    if (mismatch !== undefined) return { state: undefined, newest: { ...newest, mismatch }, skipped, hasMissed };
    const read = await readCheckpoint(file.path, layout, wanted, storage);
    if (read.ok) return { state: read.value, newest, skipped, hasMissed };
    skip(file, read);
  }
  return { state: undefined, skipped, hasMissed };
}

/** How convolutions were computed by the newest checkpoint of a job, which is known before its model is. */
export async function readConvolutions(
  place: { directory: string; jobUid: string },
  storage: Storage,
): Promise<Convolutions | undefined> {
  const files = await checkpointsOf(place, storage);
  for (const { path: file } of files.sort((a, b) => b.step - a.step || b.attempt - a.attempt)) {
    const head = await readHead(file, storage);
    if (head.ok) return head.value.convolutions;
  }
  return undefined;
}

/** Reads the header of a checkpoint file, not its tensors. */
async function readHead(file: string, storage: Storage): Promise<Decoded<Layout> | Unusable> {
  return await withFile(file, storage, async (handle) => {
    const prefix = await readBytes(handle, 0, prefixBytes);
    return decodeLayout(await readBytes(handle, 0, Math.max(headBytes(prefix), prefix.length)));
  });
}

/** Reads a whole checkpoint. Of a file that is longer than its header says, one more byte is enough to refuse it. */
async function readCheckpoint(
  file: string,
  { totalBytes }: Layout,
  wanted: Wanted,
  storage: Storage,
): Promise<Decoded<TrainingState> | Unusable> {
  return await withFile(file, storage, async (handle) =>
    checkState(await readBytes(handle, 0, totalBytes + 1), wanted),
  );
}

/** Checks a whole checkpoint in memory and takes its state; the event loop runs between tensors. */
export async function checkState(bytes: Uint8Array, wanted: Wanted): Promise<Decoded<TrainingState>> {
  const layout = decodeLayout(bytes);
  if (!layout.ok) return layout;
  const { step, convolutions, earlyStopping } = layout.value;
  const wrong = foreign(layout.value, wanted) ?? mismatchOf(layout.value, wanted.initial);
  if (wrong !== undefined) return { ok: false, reason: wrong };
  const read: StateTensor[] = [];
  for (const place of [...layout.value.tensors, ...layout.value.frozen]) {
    const tensor = decodeTensor(bytes, place);
    if (!tensor.ok) return tensor;
    read.push(tensor.value);
    await breathe();
  }
  const count = layout.value.tensors.length;
  const frozen = read.slice(count);
  const state = {
    step,
    tensors: read.slice(0, count),
    ...(convolutions && { convolutions }),
    ...(earlyStopping && { earlyStopping }),
  };
  return { ok: true, value: { ...state, ...(frozen.length > 0 && { frozen }) } };
}

/** Most bytes that a checkpoint of this model can have: its tensors, and a header that names them. */
export function maxBytes(initial: TrainingState): number {
  const all = [...initial.tensors, ...(initial.frozen ?? [])];
  const header = all.reduce((sum, { name, shape }) => sum + 384 + 18 * name.length + 24 * shape.length, 1 << 20);
  return all.reduce((sum, { data }) => sum + data.byteLength, header);
}

/** Why a checkpoint does not belong to this training; undefined if it does. */
function foreign({ jobUid, step }: Layout, wanted: Wanted): string | undefined {
  if (jobUid !== wanted.jobUid) return `it belongs to another job (${jobUid})`;
  return step > wanted.steps ? `it is of step ${step}, beyond the job's ${wanted.steps} steps` : undefined;
}

type Named = Pick<StateTensor, 'name' | 'shape'>;

function mismatchOf(
  { tensors, frozen }: Pick<Layout, 'tensors' | 'frozen'>,
  initial: TrainingState,
): string | undefined {
  return modelProblem(tensors, initial.tensors) ?? modelProblem(frozen, initial.frozen ?? []);
}

function modelProblem(has: readonly Named[], needs: readonly Named[]): string | undefined {
  for (const [i, { name, shape }] of needs.entries()) {
    const found = has[i];
    if (found?.name !== name) return `it is of another model: ${found?.name ?? 'nothing'} where this one has ${name}`;
    if (found.shape.join() !== shape.join()) {
      return `it is of another model: ${name} is [${found.shape.join(', ')}] there and [${shape.join(', ')}] here`;
    }
  }
  const extra = has[needs.length];
  return extra === undefined ? undefined : `it is of another model: it has ${extra.name}, which this one lacks`;
}
