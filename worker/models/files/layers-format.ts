import { createHash } from 'node:crypto';
import { digestTensors } from '../../checkpoint/digest.ts';
import type { History } from '../../checkpoint/history.ts';
import type { JobIdentity } from '../../checkpoint/identity.ts';
import { byteChunks, totalBytes } from '../../checkpoint/state-buffer.ts';
import type { SavedModel } from '../../graph/saved-model.ts';
import { type Content } from '../../io/storage/storage.ts';
import { type FileTensor, type ModelTensor, type StreamedTensor, valuesOf } from './source-tensor.ts';

export interface TrainedModel {
  layers: SavedModel;
  tensors: ReadonlyMap<string, ModelTensor>;
  frozen?: ReadonlySet<string>;
  history?: History | undefined;
  /** The base model's files. Set if they hold the frozen weights, or hold other tensors that must be exported. */
  base?: BaseWeights | undefined;
  /** Has the digests of the job's data and of its base model's files. */
  identity?: JobIdentity | undefined;
}

/** The weights that are read from the base model's files because the checkpoint does not store them. */
export interface BaseWeights {
  /** A folder, an `s3://` URL or a name on the Hub. */
  location: string;
  /** Returns where the files are now. A job's model leaves `location` when that job runs again. Throws StorageError. */
  locate: () => Promise<string>;
  /** The frozen weights. Reading a weight calls `open` automatically. */
  tensors: readonly StreamedTensor[];
  /** Finds and verifies the base model's files on the first call, and returns their state dict. Throws StorageError. */
  open: () => Promise<FileTensor[]>;
}

export interface ModelFile {
  name: string;
  content: Content;
  /** The file's size. Set only for files that contain weights. */
  bytes?: number;
}

function tensorContent(tensors: readonly ModelTensor[]): Content {
  async function* chunks() {
    for (const tensor of tensors) for await (const values of valuesOf(tensor)) yield* byteChunks(values);
  }
  return { maxBytes: totalBytes(tensors), chunks };
}

/**
 * Serializes a model in the TensorFlow.js Layers format. The name of the weights file contains its digest, so a
 * model.json is never paired with another model's weights. `model.json` is listed last so that it is written last.
 */
export async function layersFormat({ layers, tensors }: TrainedModel): Promise<ModelFile[]> {
  const weights = layers.weights.flatMap(({ name, layersName }) => {
    const tensor = tensors.get(name);
    return tensor === undefined ? [] : [{ layersName, ...tensor }];
  });
  const computed = (await digestTensors(weights.filter((tensor) => 'data' in tensor))).values();
  const digests = weights.map((tensor) => ('data' in tensor ? computed.next().value : tensor.sha256));
  const hash = createHash('sha256').update(digests.join());
  const file = `weights-${hash.digest('hex').slice(0, 12)}.bin`;
  const manifest = weights.map(({ layersName, shape }) => ({ name: layersName, shape, dtype: 'float32' }));
  const json = {
    format: 'layers-model',
    generatedBy: 'Hayate',
    convertedBy: null,
    weightNaming: layers.weightNaming,
    modelTopology: layers.topology,
    userDefinedMetadata: layers.metadata,
    weightsManifest: [{ paths: [file], weights: manifest }],
  };
  return [
    { name: file, content: tensorContent(weights), bytes: totalBytes(weights) },
    { name: 'model.json', content: [Buffer.from(JSON.stringify(json))] },
  ];
}
