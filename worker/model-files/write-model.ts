import path from 'node:path';
import { makeFolder, type Storage, storageError } from '../checkpoint/directory.ts';
import { writeWhole } from '../checkpoint/file.ts';
import type { History } from '../checkpoint/history.ts';
import type { TrainingState } from '../checkpoint/state.ts';
import type { SavedModel } from '../graph/saved-model.ts';
import { layersFormat, type ModelFile, type TrainedModel } from './layers-format.ts';
import { pageName, runPage } from './page/page.ts';
import { safetensorsFile } from './safetensors.ts';

/** `tfjs`: files for `tf.loadLayersModel`. `page`: a page about the training. */
export type ModelFormat = 'tfjs' | 'safetensors' | 'page';
export const allFormats: readonly ModelFormat[] = ['tfjs', 'safetensors', 'page'];

/** The model with the weights of `state`; its other weights have not changed since the start. */
export function trainedModel(layers: SavedModel, state: TrainingState, history?: History): TrainedModel {
  return {
    layers,
    tensors: new Map([...(state.frozen ?? []), ...state.tensors].map((tensor) => [tensor.name, tensor])),
    history,
  };
}

export function filesOf(model: TrainedModel, format: ModelFormat): ModelFile[] {
  switch (format) {
    case 'tfjs':
      return layersFormat(model);
    case 'safetensors':
      return [safetensorsFile(model)];
    case 'page':
      return model.history === undefined
        ? []
        : [{ name: pageName, chunks: [Buffer.from(runPage(model, model.history))] }];
  }
}

/**
 * Writes a model into `folder`, in the place of an earlier one. A reader finds either the old model or the new one at any time.
 * @param mark unique to this process
 * @throws StorageError
 */
export async function writeModel(
  folder: string,
  model: TrainedModel,
  formats: readonly ModelFormat[],
  mark: string,
  storage: Storage,
): Promise<void> {
  try {
    await makeFolder(folder, storage);
    const files = formats.flatMap((format) => filesOf(model, format));
    for (const { name, chunks } of files) await writeWhole(path.join(folder, name), chunks, mark, storage);
    const written = new Set(files.map(({ name }) => name));
    const isOld = (name: string) => formats.includes('tfjs') && /^weights-[0-9a-f]{12}\.bin$/.test(name);
    for (const name of await storage.readdir(folder)) {
      if (isOld(name) && !written.has(name)) await storage.rm(path.join(folder, name), { force: true });
    }
  } catch (cause) {
    throw storageError(folder, 'write the model', cause);
  }
}
