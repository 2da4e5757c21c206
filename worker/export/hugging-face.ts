import { statSync } from 'node:fs';
import { isAbsolute } from 'node:path';
import { gunzipSync } from 'node:zlib';
import { chunkBytes } from '../checkpoint/state-buffer.ts';
import { elementsOf } from '../engine/tensor.ts';
import type { SavedModel } from '../graph/saved-model.ts';
import { type DownloadProgress, maxBytesOf } from '../hub/repository.ts';
import { openStateDict, stateDictEntries } from '../hugging-face/load-weights.ts';
import { isTextWeight, multimodalModels, withOverrides } from '../hugging-face/multimodal.ts';
import { listNames } from '../model-files/initial-weights.ts';
import type { ModelFile, TrainedModel } from '../model-files/layers-format.ts';
import { type ModelTensor, readTensor, valuesOf } from '../model-files/source-tensor.ts';
import { copiedFiles, type PretrainedInfo, type WeightMapping } from '../program/pretrained.ts';
import { StorageError } from '../storage/storage-error.ts';
import {
  exportDtypes,
  indexName,
  type SafetensorsOptions,
  safetensorsFile,
  shardedSafetensors,
  shardPattern,
} from './safetensors-format.ts';

/** An export replaces all of these. Otherwise transformers could load an earlier adapter instead of a new model. */
export function isReplaced(name: string): boolean {
  return (
    /^(adapter_|base_)?(config\.json|model\.safetensors)$/.test(name) || name === indexName || shardPattern.test(name)
  );
}

/** Whether `folder` holds the base model of `model`, and `model` is a LoRA adapter or lacks weights that it has. */
export function holdsBaseModel(folder: string, { layers: { pretrained } }: TrainedModel): boolean {
  const isPartial = pretrained?.adapterConfig !== undefined || multimodalModels.has(pretrained?.config['model_type']);
  const base = isPartial ? pretrained?.source?.name : undefined;
  if (base === undefined || !isAbsolute(base)) return false;
  try {
    const [a, b] = [statSync(base, { bigint: true }), statSync(folder, { bigint: true })];
    return a.dev === b.dev && a.ino === b.ino;
  } catch {
    return false;
  }
}

export interface HuggingFaceOptions extends SafetensorsOptions {
  /** Adds a LoRA adapter to the weights of its base model. `dtype` then defaults to that of the base model. */
  merge?: boolean | undefined;
  /** Called while the base of a multimodal model is downloaded. */
  onDownload?: (progress: DownloadProgress) => void;
}

/**
 * The files that `save_pretrained` of transformers writes, or with LoRA those of PEFT.
 * @throws StorageError if the model is not a Hugging Face model
 */
export async function huggingFaceFormat(
  { layers, tensors }: TrainedModel,
  given: HuggingFaceOptions = {},
): Promise<ModelFile[]> {
  const problem = exportProblem(layers);
  if (problem !== undefined) {
    const flag = given.merge ? '--merge' : '--format';
    throw new StorageError('unusable', `the model has no Hugging Face format, because ${problem}; omit ${flag}`);
  }
  const { weights: all, config, adapterConfig, files } = layers.pretrained as PretrainedInfo;
  const weights = all.filter(({ isReference }) => !isReference);
  const baseDtype = given.merge ? exportDtypes.find((dtype) => dtype === config['dtype']) : undefined;
  const options = { ...given, dtype: given.dtype ?? baseDtype ?? 'float32' };
  const isAdapter = adapterConfig !== undefined && !given.merge;
  const entriesOf = (mapping: WeightMapping) => toStateDict(mapping, tensors.get(mapping.name)!);
  const merged = (mapping: WeightMapping) =>
    entriesOf(mapping).map((entry) => {
      const [a, b] = weights.filter(({ adapts }) => adapts === entry.name);
      if (a === undefined || b === undefined) return entry;
      const scale = Number(adapterConfig?.['lora_alpha']) / Number(adapterConfig?.['r']);
      return mapping.layout === 'transposed'
        ? withLowRankUpdate(entry, entriesOf(b)[0]!, entriesOf(a)[0]!, scale)
        : withLowRankUpdate(entry, tensors.get(a.name)!, tensors.get(b.name)!, scale);
    });
  const stateDict = isAdapter
    ? weights
        .filter(({ role }) => role !== 'backbone')
        .flatMap((mapping) => entriesOf({ ...mapping, keys: mapping.adapterKeys ?? mapping.keys }))
        .map((tensor) => ({ ...tensor, name: `base_model.model.${tensor.name}` }))
    : [
        ...weights.filter(({ role }) => role !== 'adapter').flatMap(merged),
        ...(await otherWeights(layers.pretrained!, given)),
      ];
  const untied = weights.some(({ tiedTo }) => tiedTo !== undefined) ? { tie_word_embeddings: false } : {};
  const json = (name: string, value: object) => ({
    name,
    content: [Buffer.from(`${JSON.stringify(value, null, 2)}\n`)],
  });
  return [
    // PEFT reads no shards.
    ...(isAdapter
      ? [safetensorsFile('adapter_model.safetensors', stateDict, { format: 'pt' }, options)]
      : shardedSafetensors(stateDict, { format: 'pt' }, options)),
    ...Object.entries(files)
      // A checkpoint from elsewhere must not write other files, such as code, or unpack to any size.
      .filter(([name]) => copiedFiles.includes(name))
      .map(([name, packed]) => ({
        name,
        content: [gunzipSync(Buffer.from(packed, 'base64'), { maxOutputLength: maxBytesOf(name) })],
      })),
    // transformers would take an adapter's folder for a full model if it had a config.json.
    isAdapter
      ? json('base_config.json', config)
      : // transformers 4 calls it torch_dtype.
        json('config.json', { ...withOverrides(config, untied), dtype: options.dtype, torch_dtype: options.dtype }),
    ...(isAdapter ? [json('adapter_config.json', adapterConfig)] : []),
  ];
}

/** The weights of a multimodal model besides its text model. They stay in the source, and are in no checkpoint. */
async function otherWeights({ source, config }: PretrainedInfo, { onDownload }: HuggingFaceOptions) {
  if (source === undefined || !multimodalModels.has(config['model_type'])) return [];
  try {
    return (await openStateDict(source, onDownload)).filter(({ name }) => !isTextWeight(name));
  } catch (cause) {
    const problem = `the export copies the vision weights of ${source.name}, but ${(cause as Error).message}`;
    throw new StorageError('failed', `${problem}; export where that model is available`, cause);
  }
}

/** Why a model has no Hugging Face format, or undefined if it has one. */
export function exportProblem({ pretrained, weights }: SavedModel): string | undefined {
  if (pretrained === undefined) return 'it was not built with fromPretrained or fromConfig';
  const namesOf = (list: readonly { name: string }[]) => new Set(list.map(({ name }) => name));
  const changed = [...namesOf(weights).symmetricDifference(namesOf(pretrained.weights))];
  return changed.length > 0 ? `the program added or removed ${listNames(changed)}` : undefined;
}

/** Streams `weight + scale · left · right`, for `[rows, columns]`, `[rows, rank]` and `[rank, columns]`. */
function withLowRankUpdate(weight: ModelTensor, left: ModelTensor, right: ModelTensor, scale: number): ModelTensor {
  const [rank, columns] = right.shape as [number, number];
  async function* chunks() {
    const [a, b] = [await load(left), await load(right)];
    const update = new Float64Array(columns);
    let at = 0;
    for await (const chunk of valuesOf(weight)) {
      const sums = new Float32Array(chunk.length);
      for (let index = 0; index < chunk.length; index++, at++) {
        const column = at % columns;
        if (column === 0) multiplyRow(a.subarray((at / columns) * rank, (at / columns + 1) * rank), b, update);
        sums[index] = chunk[index]! + scale * update[column]!;
      }
      yield sums;
    }
  }
  return { name: weight.name, shape: weight.shape, chunks };
}

function multiplyRow(row: Float32Array, matrix: Float32Array, product: Float64Array): void {
  product.fill(0);
  for (let k = 0, from = 0; k < row.length; k++) {
    const factor = row[k]!;
    for (let column = 0; column < product.length; column++) product[column]! += factor * matrix[from++]!;
  }
}

async function load(tensor: ModelTensor): Promise<Float32Array> {
  const values = new Float32Array(elementsOf(tensor.shape));
  await readTensor(tensor, values);
  return values;
}

/** Holds one weight in memory at a time. */
function toStateDict(mapping: WeightMapping, tensor: ModelTensor): ModelTensor[] {
  const entries = stateDictEntries(mapping, tensor.shape);
  const isTransposed = mapping.layout === 'transposed';
  let end = 0;
  const converted = entries.map((entry): ModelTensor => {
    if (!isTransposed && entries.length === 1) return { ...tensor, ...entry };
    const firstOutput = end;
    end += entry.shape[0] as number;
    async function* chunks() {
      const values = await load(tensor);
      const [outputs = 1, ...rest] = entry.shape;
      const outputsPerChunk = Math.ceil(chunkBytes / 4 / elementsOf(rest));
      for (let at = 0; at < outputs; at += outputsPerChunk)
        yield transposeOutputs(values, firstOutput + at, [Math.min(outputsPerChunk, outputs - at), ...rest]);
    }
    return { ...entry, chunks };
  });
  // PyTorch expects this counter, but reads it only if the momentum is None.
  const counters = mapping.keys
    .filter((key) => key.endsWith('.running_var'))
    .map((key) => ({ name: key.replace(/\w+$/, 'num_batches_tracked'), shape: [], data: Float32Array.of(0) }));
  return [...converted, ...counters];
}

/** Converts a range of the outputs of `[…window, inputs, allOutputs]` to `shape`: `[outputs, inputs, …window]`. */
function transposeOutputs(values: Float32Array, firstOutput: number, shape: readonly number[]): Float32Array {
  const [outputs = 1, inputs = 1] = shape;
  const window = elementsOf(shape.slice(2));
  const rows = window * inputs;
  const result = new Float32Array(outputs * rows);
  for (let row = 0; row < rows; row++) {
    const from = row * (values.length / rows) + firstOutput;
    const to = (row % inputs) * window + Math.floor(row / inputs);
    for (let output = 0; output < outputs; output++) result[to + output * rows] = values[from + output] as number;
  }
  return result;
}
