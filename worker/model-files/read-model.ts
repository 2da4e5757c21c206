import { readBytes, withFile } from '../checkpoint/file.ts';
import { decodeLayout, decodeTensor } from '../checkpoint/format.ts';
import type { Storage } from '../data/storage/storage.ts';
import { StorageError } from '../data/storage/storage-error.ts';
import type { StateTensor } from '../graph/saved-model.ts';
import type { TrainedModel } from './layers-format.ts';

/** The model in a checkpoint. */
export interface CheckpointModel {
  jobUid: string;
  step: number;
  model: TrainedModel;
}

/** Reads the model from a checkpoint and verifies its checksums. Throws StorageError if the file is unusable. */
export async function readModel(file: string, storage: Storage): Promise<CheckpointModel> {
  const bytes = await withFile(file, storage, readBytes);
  if (!(bytes instanceof Uint8Array)) throw unusable(file, bytes.reason);
  return decodeModel(file, bytes);
}

/** Like {@link readModel}, for bytes already in memory. `file` is used in error messages. */
export function decodeModel(file: string, bytes: Uint8Array): CheckpointModel {
  const layout = decodeLayout(bytes);
  if (!layout.ok) throw unusable(file, layout.reason);
  const { jobUid, step, model, history, tensors, frozen } = layout.value;
  if (model === undefined) throw unusable(file, 'it has weights, but no layers');
  const read = [...tensors, ...frozen].map((entry): StateTensor => {
    const tensor = decodeTensor(bytes, entry);
    if (!tensor.ok) throw unusable(file, tensor.reason);
    return tensor.value;
  });
  const byName = new Map(read.map((tensor) => [tensor.name, tensor]));
  return { jobUid, step, model: { layers: model, tensors: byName, history } };
}

function unusable(file: string, reason: string): StorageError {
  return new StorageError('unusable', `${file} cannot be exported: ${reason}`);
}
