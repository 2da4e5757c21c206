import { safetensorsHeader } from '../checkpoint/format.ts';
import type { History } from '../checkpoint/history.ts';
import type { TrainingState } from '../checkpoint/state.ts';
import { joinLocation } from '../data/storage/location.ts';
import type { Storage } from '../data/storage/storage.ts';
import { storageError } from '../data/storage/storage-error.ts';
import type { SavedModel } from '../graph/saved-model.ts';
import { copiedFiles } from '../program/pretrained.ts';
import { exportProblem, huggingFaceFormat, replacedFiles } from './hugging-face/export.ts';
import { layersFormat, type ModelFile, type TrainedModel, tensorContent } from './layers-format.ts';
import { pageName, reportPage } from './page/page.ts';

/** `tfjs` is for `tf.loadLayersModel`, and `page` is the HTML report. */
export type ModelFormat = 'tfjs' | 'safetensors' | 'huggingface' | 'page';

/** A Hugging Face model stays in its format, which with LoRA does not repeat the frozen weights. */
export function defaultFormats({ layers }: TrainedModel): ModelFormat[] {
  return exportProblem(layers) === undefined ? ['huggingface'] : ['tfjs', 'safetensors'];
}

/** Combines the topology with the trained and frozen weights of `state`. */
export function trainedModel(layers: SavedModel, state: TrainingState, history?: History): TrainedModel {
  return {
    layers,
    tensors: new Map([...(state.frozen ?? []), ...state.tensors].map((tensor) => [tensor.name, tensor])),
    history,
  };
}

export async function filesOf(model: TrainedModel, format: ModelFormat): Promise<ModelFile[]> {
  switch (format) {
    case 'tfjs':
      return await layersFormat(model);
    case 'safetensors':
      return [safetensorsFile(model)];
    case 'huggingface':
      return huggingFaceFormat(model);
    case 'page':
      return model.history === undefined
        ? []
        : [{ name: pageName, content: [Buffer.from(reportPage(model, model.history))] }];
  }
}

/**
 * Exports a model, replacing any previous export. Each file is replaced atomically.
 * @param removesOtherFormats also removes the files of the other formats, which would hold an earlier model
 * @throws StorageError
 */
export async function writeModel(
  folder: string,
  model: TrainedModel,
  formats: readonly ModelFormat[],
  storage: Storage,
  { removesOtherFormats = false } = {},
): Promise<void> {
  try {
    await storage.abortWrites(folder).catch(() => {});
    const files = (await Array.fromAsync(formats, (format) => filesOf(model, format))).flat();
    for (const { name, content } of files) await storage.write(joinLocation(folder, name), content);
    const written = new Set(files.map(({ name }) => name));
    const replaces = (format: ModelFormat) => removesOtherFormats || formats.includes(format);
    const isOld = (name: string) =>
      (replaces('tfjs') && /^(model\.json|weights-[0-9a-f]{12}\.bin)$/.test(name)) ||
      (replaces('huggingface') && replacedFiles.test(name)) ||
      (removesOtherFormats && copiedFiles.includes(name));
    for (const name of await storage.list(folder)) {
      if (isOld(name) && !written.has(name)) await storage.remove(joinLocation(folder, name));
    }
  } catch (cause) {
    throw storageError(folder, 'write the model', cause);
  }
}

/** A model's weights as a safetensors file, without optimizer state. */
export function safetensorsFile({ layers, tensors }: TrainedModel): ModelFile {
  const weights = layers.weights.flatMap(({ name }) => tensors.get(name) ?? []);
  const entries = Object.entries(layers.metadata ?? {}).map(([key, value]) => [key, JSON.stringify(value)] as const);
  const metadata = { format: 'hayate', ...Object.fromEntries(entries) };
  return { name: 'model.safetensors', content: tensorContent(weights, [safetensorsHeader(weights, metadata)]) };
}
