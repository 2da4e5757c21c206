import { createHash } from 'node:crypto';
import type { History } from '../checkpoint/history.ts';
import type { SavedModel, StateTensor } from '../graph/saved-model.ts';

/** A model to export: its topology and all weight values. */
export interface TrainedModel {
  layers: SavedModel;
  /** Keyed by weight name. */
  tensors: ReadonlyMap<string, StateTensor>;
  history?: History | undefined;
}

/** An exported file. Its content is the concatenation of `chunks`. */
export interface ModelFile {
  name: string;
  chunks: readonly Uint8Array[];
}

/**
 * Serializes a model in the TensorFlow.js Layers format. The weights file has its digest in its name, so a model.json
 * is never paired with another model's weights. `model.json` is listed last so that it is written last.
 */
export function layersFormat({ layers, tensors }: TrainedModel): ModelFile[] {
  const weights = layers.weights.flatMap(({ name, layersName }) => {
    const tensor = tensors.get(name);
    return tensor === undefined ? [] : [{ layersName, ...tensor }];
  });
  const chunks = weights.map(({ data }) => new Uint8Array(data.buffer, data.byteOffset, data.byteLength));
  const hash = createHash('sha256');
  for (const chunk of chunks) hash.update(chunk);
  const file = `weights-${hash.digest('hex').slice(0, 12)}.bin`;
  const manifest = weights.map(({ layersName, shape }) => ({ name: layersName, shape, dtype: 'float32' }));
  const json = {
    format: 'layers-model',
    generatedBy: 'Hayate',
    convertedBy: null,
    modelTopology: layers.topology,
    userDefinedMetadata: layers.metadata,
    weightsManifest: [{ paths: [file], weights: manifest }],
  };
  return [
    { name: file, chunks },
    { name: 'model.json', chunks: [Buffer.from(JSON.stringify(json))] },
  ];
}
