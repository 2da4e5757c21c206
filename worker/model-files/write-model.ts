import path from 'node:path';
import { ensureDirectory, type Storage, storageError } from '../checkpoint/directory.ts';
import { writeAtomically } from '../checkpoint/file.ts';
import { safetensorsHeader } from '../checkpoint/format.ts';
import type { History } from '../checkpoint/history.ts';
import type { TrainingState } from '../checkpoint/state.ts';
import type { SavedModel } from '../graph/saved-model.ts';
import { layersFormat, type ModelFile, type TrainedModel } from './layers-format.ts';
import { pageName, reportPage } from './page/page.ts';

/** `tfjs` is for `tf.loadLayersModel`, and `page` is the HTML report. */
export type ModelFormat = 'tfjs' | 'safetensors' | 'page';
export const allFormats: readonly ModelFormat[] = ['tfjs', 'safetensors', 'page'];

/** Combines the topology with the trained and frozen weights of `state`. */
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
        : [{ name: pageName, chunks: [Buffer.from(reportPage(model, model.history))] }];
  }
}

/**
 * Exports a model, replacing any previous export. Readers always see either the old model or the new one.
 * @param mark makes temporary file names unique to this process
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
    await ensureDirectory(folder, storage);
    const files = formats.flatMap((format) => filesOf(model, format));
    for (const { name, chunks } of files) await writeAtomically(path.join(folder, name), chunks, mark, storage);
    const written = new Set(files.map(({ name }) => name));
    const isOld = (name: string) => formats.includes('tfjs') && /^weights-[0-9a-f]{12}\.bin$/.test(name);
    for (const name of await storage.readdir(folder)) {
      if (isOld(name) && !written.has(name)) await storage.rm(path.join(folder, name), { force: true });
    }
  } catch (cause) {
    throw storageError(folder, 'write the model', cause);
  }
}

/** A model's weights as a safetensors file, without optimizer state. */
export function safetensorsFile({ layers, tensors }: TrainedModel): ModelFile {
  const weights = layers.weights.flatMap(({ name }) => tensors.get(name) ?? []);
  const data = weights.map(
    (tensor) => new Uint8Array(tensor.data.buffer, tensor.data.byteOffset, tensor.data.byteLength),
  );
  const entries = Object.entries(layers.metadata ?? {}).map(([key, value]) => [key, JSON.stringify(value)] as const);
  const metadata = { format: 'hayate', ...Object.fromEntries(entries) };
  return { name: 'model.safetensors', chunks: [safetensorsHeader(weights, metadata), ...data] };
}
