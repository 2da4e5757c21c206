import { createHash } from 'node:crypto';
import type { History } from '../checkpoint/history.ts';
import type { SavedModel, StateTensor } from '../graph/saved-model.ts';

/** A model to be written: its layers, and the numbers of all their weights. */
export interface TrainedModel {
  layers: Pick<SavedModel, 'topology' | 'weights'>;
  /** By name. */
  tensors: ReadonlyMap<string, StateTensor>;
  /** Of its training. */
  history?: History | undefined;
}

/** A file of a model, in chunks that are written one after the other. */
export interface ModelFile {
  name: string;
  chunks: readonly Uint8Array[];
}

/**
 * A model in TensorFlow.js's layers format, for `tf.loadLayersModel`. The file with the weights has their digest in
 * its name, so that a model.json is never read with the weights of another. `model.json` comes last.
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
    weightsManifest: [{ paths: [file], weights: manifest }],
  };
  return [
    { name: file, chunks },
    { name: 'model.json', chunks: [Buffer.from(JSON.stringify(json))] },
  ];
}
