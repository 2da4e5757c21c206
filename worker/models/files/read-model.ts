import { withFile } from '../../checkpoint/file.ts';
import type { Layout } from '../../checkpoint/format.ts';
import { namesOf, openFrozen } from '../../checkpoint/frozen.ts';
import { rangeOf } from '../../checkpoint/shards.ts';
import { smallStateBytes, totalBytes } from '../../checkpoint/state-buffer.ts';
import {
  CorruptError,
  loadTensors,
  openTensors,
  readLayout,
  type StoredTensor,
  streamTensor,
} from '../../checkpoint/tensor-file.ts';
import { elementsOf } from '../../engine/tensor.ts';
import type { SavedModel } from '../../graph/saved-model.ts';
import type { FileAccess } from '../../io/storage/storage.ts';
import { StorageError } from '../../io/storage/storage-error.ts';
import type { BaseWeights, TrainedModel } from './layers-format.ts';
import type { ModelTensor, StreamedTensor } from './source-tensor.ts';

export interface CheckpointModel {
  jobUid: string;
  step: number;
  model: TrainedModel;
}

/** Opens the pretrained model that a checkpoint is based on. The checkpoint itself is `file` in `storage`. */
export type OpenBase = (
  layout: Pick<Layout, 'identity' | 'referenced'> & { model?: SavedModel | undefined },
  storage: FileAccess,
  file?: string,
) => BaseWeights | undefined;

/**
 * Opens the pretrained model that a checkpoint is based on, if any. Throws StorageError if the checkpoint needs weights
 * from that model, but `openBase` is undefined.
 */
export function baseOf(file: string, layout: Layout, storage: FileAccess, openBase: OpenBase | undefined) {
  if (openBase !== undefined && layout.model?.pretrained?.source !== undefined) return openBase(layout, storage, file);
  if (layout.referenced.length === 0) return undefined;
  throw unusable(file, 'its frozen weights are in its base model; use the output of hayate export');
}

/**
 * Opens the model in a checkpoint. A small model is loaded at once, so that the HTML report can embed it. A larger
 * model's weights are read and verified on demand.
 * @throws StorageError if the file is unusable
 */
export async function readModel(file: string, storage: FileAccess, openBase?: OpenBase): Promise<CheckpointModel> {
  const result = await withFile(file, storage, async (opened) => {
    const layout = await readLayout(opened);
    if (!layout.ok) return layout;
    const { jobUid, step, model: layers, history, identity } = layout.value;
    if (layers === undefined) throw unusable(file, 'it has weights, but no layers');
    const frozen = await openFrozen(file, layout.value, storage);
    if (!frozen.ok) return frozen;
    const names = new Set(layers.weights.map(({ name }) => name));
    const own = openTensors({ ...opened, path: file }, layout.value, storage);
    const stored = [...own.filter(({ name }) => names.has(name)), ...frozen.value];
    const base = baseOf(file, layout.value, storage, openBase);
    const weights = [...(await weightsOf(file, stored)), ...(base?.tensors ?? [])];
    const tensors = new Map(weights.map((tensor) => [tensor.name, tensor]));
    const frozenNames = new Set(namesOf([...frozen.value, ...layout.value.referenced]));
    const model = { layers, tensors, frozen: frozenNames, history, base, identity };
    return { jobUid, step, model };
  });
  if ('reason' in result) throw unusable(file, result.reason);
  return result;
}

async function weightsOf(file: string, stored: readonly StoredTensor[]): Promise<ModelTensor[]> {
  if (totalBytes(stored) > smallStateBytes) return stored.map((tensor) => streamed(file, tensor));
  const loaded = stored.map(({ name, shape }) => ({ name, shape, data: new Float32Array(elementsOf(shape)) }));
  const problem = await loadTensors(stored, loaded);
  if (problem !== undefined) throw unusable(file, problem);
  return loaded;
}

/** Streams a tensor from a checkpoint. If the tensor is corrupt, reading its chunks throws StorageError. */
export function streamed(checkpoint: string, tensor: StoredTensor): StreamedTensor {
  const { name, shape, sha256, ranges } = tensor;
  async function* chunks(range = rangeOf(tensor)) {
    try {
      yield* streamTensor(tensor, range);
    } catch (error) {
      throw error instanceof CorruptError ? unusable(checkpoint, error.message) : error;
    }
  }
  return { name, shape, sha256, chunks, ranges };
}

/** Thrown if a checkpoint is damaged or incomplete. An earlier checkpoint may still be usable. */
export class UnusableCheckpointError extends StorageError {}

function unusable(file: string, reason: string): StorageError {
  return new UnusableCheckpointError('unusable', `${file} is unusable: ${reason}`);
}
