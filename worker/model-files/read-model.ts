import { createHash } from 'node:crypto';
import { withFile } from '../checkpoint/file.ts';
import { openFrozen } from '../checkpoint/frozen.ts';
import { smallStateBytes, totalBytes } from '../checkpoint/state-buffer.ts';
import { loadTensors, readLayout, type StoredTensor } from '../checkpoint/tensor-file.ts';
import type { StateTensor } from '../graph/saved-model.ts';
import type { Storage } from '../storage/storage.ts';
import { StorageError } from '../storage/storage-error.ts';
import { floatChunks } from './float-chunks.ts';
import type { TrainedModel } from './layers-format.ts';
import type { ModelTensor, StreamedTensor } from './source-tensor.ts';

/** The model in a checkpoint. */
export interface CheckpointModel {
  jobUid: string;
  step: number;
  model: TrainedModel;
}

/**
 * Opens the model in a checkpoint. A small model is loaded, so that the report can embed it. The weights of a larger
 * one are read and verified when they are used.
 * @param targets memory to load the weights into regardless of their size, matched by name
 * @throws StorageError if the file is unusable
 */
export async function readModel(
  file: string,
  storage: Storage,
  targets?: readonly StateTensor[],
): Promise<CheckpointModel> {
  const result = await withFile(file, storage, async (opened) => {
    const layout = await readLayout(opened);
    if (!layout.ok) return layout;
    const { jobUid, step, model: layers, history } = layout.value;
    if (layers === undefined) throw unusable(file, 'it has weights, but no layers');
    const frozen = await openFrozen(file, layout.value, storage);
    if (!frozen.ok) return frozen;
    const names = new Set(layers.weights.map(({ name }) => name));
    const trained = layout.value.tensors.filter(({ name }) => names.has(name));
    const stored = [...trained.map((tensor) => ({ ...tensor, file: opened })), ...frozen.value];
    const tensors = new Map((await weightsOf(file, stored, targets)).map((tensor) => [tensor.name, tensor]));
    return { jobUid, step, model: { layers, tensors, history } };
  });
  if ('reason' in result) throw unusable(file, result.reason);
  return result;
}

async function weightsOf(
  file: string,
  stored: readonly StoredTensor[],
  targets?: readonly StateTensor[],
): Promise<ModelTensor[]> {
  if (targets === undefined && totalBytes(stored) > smallStateBytes)
    return stored.map((tensor) => streamed(file, tensor));
  const memory = new Map(targets?.map(({ name, data }) => [name, data]));
  const loaded = stored.map(({ name, shape, bytes }) => ({
    name,
    shape,
    data: memory.get(name) ?? new Float32Array(bytes / 4),
  }));
  const problem = await loadTensors(stored, loaded);
  if (problem !== undefined) throw unusable(file, problem);
  return loaded;
}

/** Streams a tensor of a checkpoint. A checksum mismatch throws StorageError after the last chunk. */
export function streamed(
  checkpoint: string,
  { name, shape, sha256, file, offset, bytes }: StoredTensor,
): StreamedTensor {
  async function* chunks() {
    const hash = createHash('sha256');
    for await (const chunk of floatChunks(file, { type: 'F32', offset, elements: bytes / 4 })) {
      hash.update(chunk);
      yield chunk;
    }
    if (hash.digest('hex') !== sha256) throw unusable(checkpoint, `checksum mismatch in tensor ${name}`);
  }
  return { name, shape, sha256, chunks };
}

function unusable(file: string, reason: string): StorageError {
  return new StorageError('unusable', `${file} cannot be exported: ${reason}`);
}
