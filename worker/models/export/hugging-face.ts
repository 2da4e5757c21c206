import { statSync } from 'node:fs';
import { isAbsolute } from 'node:path';
import { gunzipSync } from 'node:zlib';
import { namesOf } from '../../checkpoint/frozen.ts';
import { roundToHalves, widenBfloat16 } from '../../engine/host-kernels.ts';
import { elementsOf } from '../../engine/tensor.ts';
import type { SavedModel } from '../../graph/saved-model.ts';
import { isS3 } from '../../io/storage/location.ts';
import { StorageError } from '../../io/storage/storage-error.ts';
import {
  copiedFiles,
  exportsAdapter,
  hubBaseOf,
  type Lineage,
  lineageKey,
  lineageOf,
  type PretrainedInfo,
  type WeightMapping,
} from '../../program/pretrained.ts';
import { listNames } from '../files/initial-weights.ts';
import type { ModelFile, TrainedModel } from '../files/layers-format.ts';
import { loadTensor, type ModelTensor } from '../files/source-tensor.ts';
import { buffered, type LowRank, lowRanksOf, partOf, transposed, withRows } from '../files/weight-edits.ts';
import { openStateDict } from '../hugging-face/load-weights.ts';
import { textConfig } from '../hugging-face/multimodal.ts';
import { withOverrides } from '../hugging-face/overrides.ts';
import { type DownloadProgress, maxBytesOf } from '../hugging-face/repository.ts';
import { isPassedOn, mayPassOnWeights, stateDictEntries } from '../hugging-face/state-dict.ts';
import { modelCard, modelCardName } from './model-card.ts';
import {
  type Dtype,
  type ExportedTensor,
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
export function holdsBaseModel(folder: string, { layers: { pretrained }, base: referenced }: TrainedModel): boolean {
  const isPartial =
    pretrained !== undefined && (pretrained.adapterConfig !== undefined || mayPassOnWeights(pretrained));
  const base = referenced?.location ?? (isPartial ? pretrained?.source?.name : undefined);
  if (base === undefined || !isAbsolute(base)) return false;
  try {
    const a = statSync(base, { bigint: true });
    const b = statSync(folder, { bigint: true });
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
export async function huggingFaceFormat(model: TrainedModel, given: HuggingFaceOptions = {}): Promise<ModelFile[]> {
  const problem = exportProblem(model.layers);
  if (problem !== undefined) {
    const flag = given.merge ? '--merge' : '--format';
    throw new StorageError('unusable', `the model has no Hugging Face format, because ${problem}; omit ${flag}`);
  }
  const pretrained = model.layers.pretrained!;
  const defaultDtype = given.merge ? baseDtypeOf(pretrained) : undefined;
  const options = { ...given, dtype: given.dtype ?? defaultDtype ?? 'float32' };
  const isAdapter = exportsAdapter(pretrained) && !given.merge;
  const copies = Object.entries(pretrained.files)
    // A checkpoint from elsewhere must not write other files, such as code, or unpack to any size.
    .filter(([name]) => copiedFiles.includes(name))
    .map(([name, packed]) => ({
      name,
      content: [gunzipSync(Buffer.from(packed, 'base64'), { maxOutputLength: maxBytesOf(name) })],
    }));
  return [
    ...copies,
    { name: modelCardName, content: [Buffer.from(modelCard(pretrained, model.history, given))] },
    ...(await (isAdapter ? adapterFiles : wholeModelFiles)(model, pretrained, options)),
  ];
}

type ResolvedOptions = HuggingFaceOptions & { dtype: Dtype };

/** JavaScript writes 30.0 as 30, and transformers refuses an integer for these settings. */
const floatSetting =
  /_(dropout|softcapping|logit_cap|logits_value|clipping|eps|epsilon|coef|noise)$|^(initializer_\w+|residual_weight|routed_scaling_factor)$/;

function jsonFile(name: string, value: unknown): ModelFile {
  const asFloat = (line: string, key: string) => (floatSetting.test(key) ? `${line}.0` : line);
  const text = JSON.stringify(value, null, 2).replaceAll(/^ +"(\w+)": -?\d+(?=,?$)/gm, asFloat);
  return { name, content: [Buffer.from(`${text}\n`)] };
}

/** The dtype of the model that the first stage started from. A multimodal model may name it only in `text_config`. */
function baseDtypeOf({ config }: PretrainedInfo): Dtype | undefined {
  const text = textConfig(config);
  const named = lineageOf(config).dtype ?? config['dtype'] ?? text['dtype'] ?? text['torch_dtype'];
  return exportDtypes.find((dtype) => dtype === named);
}

function withLineage(config: PretrainedInfo['config'], lineage: Lineage) {
  const isEmpty = Object.values(lineage).every((value) => value === undefined);
  return { ...config, [lineageKey]: isEmpty ? undefined : lineage };
}

async function adapterFiles(model: TrainedModel, pretrained: PretrainedInfo, options: ResolvedOptions) {
  const { tensors } = model;
  const { source, weights, config, adapterConfig } = pretrained;
  const baseFiles = source?.commit === undefined ? model.baseFiles : undefined;
  const trained = weights.filter(({ role, isReference }) => role !== 'backbone' && !isReference);
  const entries = await Array.fromAsync(trained, (each) =>
    toStateDict({ ...each, keys: each.adapterKeys ?? each.keys }, tensors.get(each.name)!),
  );
  const stateDict = entries
    .flat()
    .map((entry) => ({ ...entry, name: `base_model.model.${entry.name}`, isTrained: true }));
  const quantization = weights.some(({ quantized }) => quantized !== undefined) ? 'nf4' : undefined;
  return [
    // PEFT reads no shards.
    safetensorsFile('adapter_model.safetensors', stateDict, { format: 'pt' }, options),
    // transformers would take an adapter's folder for a full model if it had a config.json.
    jsonFile('base_config.json', withLineage(config, { ...lineageOf(config), quantization, baseFiles })),
    jsonFile('adapter_config.json', adapterConfig),
  ];
}

async function wholeModelFiles(model: TrainedModel, pretrained: PretrainedInfo, options: ResolvedOptions) {
  const { dtype } = options;
  const baseDtype = baseDtypeOf(pretrained);
  const weights = pretrained.weights.filter(({ isReference }) => !isReference);
  // Fails before any file is replaced. The reference of DPO is not exported, so it needs no base model.
  const referenced = new Set(namesOf(model.base?.tensors ?? []));
  if (weights.some(({ name }) => referenced.has(name))) await model.base!.open();
  const adapters = Map.groupBy(weights, ({ adapts }) => adapts);
  /** Some models keep a few weights in float32, such as Qwen3.5's `A_log`. Unless trained, they keep their bits. */
  const unchanged = async (stored: ModelTensor): Promise<Pick<ExportedTensor, 'dtype'>> =>
    dtype === baseDtype && !(await fitsDtype(stored, dtype)) ? { dtype: 'float32' } : {};

  // Frozen weights may have been trained by an earlier stage.
  const isOfEarlierJob = lineageOf(pretrained.config).dtype !== undefined;
  const stateDict: ExportedTensor[] = [];
  for (const mapping of weights.filter(({ role }) => role !== 'adapter')) {
    const stored = model.tensors.get(mapping.name)!;
    const entries = await toStateDict(mapping, stored);
    const isTrained = !model.frozen?.has(mapping.name) || mapping.quantized !== undefined || mapping.isMerged;
    // Reading the first values of a transposed weight would load all of it.
    const asInItsFile = referenced.has(mapping.name) ? entries[0]! : stored;
    const rounding = isTrained || isOfEarlierJob ? { isTrained: true } : await unchanged(asInItsFile);
    const merged = withAdapters(mapping, entries, adapters, model);
    stateDict.push(...merged.map((entry) => (entry.isTrained ? entry : { ...entry, ...rounding })));
  }
  for (const entry of await otherWeights(model, options)) stateDict.push({ ...entry, ...(await unchanged(entry)) });

  const untied = weights.some(({ tiedTo }) => tiedTo !== undefined) ? { tie_word_embeddings: false } : {};
  const lineage = { base: hubBaseOf(pretrained), dtype: baseDtype === dtype ? undefined : baseDtype };
  // transformers 4 calls it torch_dtype.
  const config = { ...withOverrides(pretrained.config, untied), dtype, torch_dtype: dtype };
  return [
    ...shardedSafetensors(stateDict, { format: 'pt' }, options),
    jsonFile('config.json', withLineage(config, lineage)),
  ];
}

/** Tests the first values, since a weight that was stored in float32 has hardly any that a 16-bit type represents. */
async function fitsDtype(tensor: ModelTensor, dtype: Dtype): Promise<boolean> {
  if (dtype === 'float32') return true;
  const values = await loadTensor(partOf(tensor, 0, [Math.min(2 ** 14, elementsOf(tensor.shape))]));
  const halves = roundToHalves(values, dtype);
  const rounded = dtype === 'bfloat16' ? widenBfloat16(halves, values.slice()) : new Float16Array(halves.buffer);
  return values.every((value, at) => Object.is(value, rounded[at]));
}

/**
 * The entries of a weight, with their low-rank updates or the rows of trainable tokens.
 * @param adapters by what they adapt
 */
function withAdapters(
  mapping: WeightMapping,
  entries: readonly ModelTensor[],
  adapters: ReadonlyMap<string | undefined, readonly WeightMapping[]>,
  { layers, tensors }: TrainedModel,
): ExportedTensor[] {
  const { lora_alpha: alpha, r: rank } = layers.pretrained!.adapterConfig ?? {};
  const lowRankOf = (adapter: readonly WeightMapping[]): LowRank => {
    const [a, b] = adapter.map(({ name }) => tensors.get(name)!) as [ModelTensor, ModelTensor];
    const scale = adapter[0]!.scale ?? Number(alpha) / Number(rank);
    // The adapters of experts and routers have the outputs first, and an embedding and a Conv1D their inputs.
    if (adapter[0]!.layout !== 'transposed') return { left: b, right: a, scale };
    if (mapping.layout !== 'transposed') return { left: a, right: b, scale };
    return { left: transposed(b), right: transposed(a), scale };
  };
  const ofWholeWeight = adapters.get(mapping.name);
  if (ofWholeWeight !== undefined) {
    // A file may have a stack of experts as one entry, or an entry for each projection of each expert.
    const updates = lowRanksOf(lowRankOf(ofWholeWeight), mapping.keys.length);
    const count = updates.length / entries.length;
    const updatesOf = (at: number) => updates.slice(at * count, (at + 1) * count);
    return entries.map((entry, at) => ({ ...entry, updates: updatesOf(at), isTrained: true }));
  }
  return entries.map((entry) => {
    const adapter = adapters.get(entry.name);
    if (adapter === undefined) return entry;
    const { name, tokenIds } = adapter[0]!;
    if (tokenIds !== undefined) return { ...withRows(entry, tokenIds, tensors.get(name)!), isTrained: true };
    return { ...entry, updates: lowRanksOf(lowRankOf(adapter)), isTrained: true };
  });
}

/**
 * The weights that training does not use, such as those for images. They stay in the source, and are in no checkpoint.
 */
async function otherWeights({ layers, base }: TrainedModel, { onDownload }: HuggingFaceOptions) {
  const pretrained = layers.pretrained!;
  const { source, config } = pretrained;
  if (source === undefined || !mayPassOnWeights(pretrained)) return [];
  // The model of an earlier job may be on a cluster's volume, but no stage has changed these weights.
  const isInJobStorage = source.job !== undefined || isS3(source.name);
  const origin = isInJobStorage ? (lineageOf(config).base ?? source) : source;
  try {
    const opening = base?.open() ?? openStateDict(source, onDownload);
    const stateDict = await opening.catch(() => openStateDict(origin, onDownload));
    return stateDict.filter(({ name }) => isPassedOn(pretrained, name));
  } catch (cause) {
    const problem = `the export copies the unused weights of ${origin.name}, but ${(cause as Error).message}`;
    throw new StorageError('failed', `${problem}; export where that model is available`, cause);
  }
}

/** Why a model has no Hugging Face format, or undefined if it has one. */
export function exportProblem({ pretrained, weights }: SavedModel): string | undefined {
  if (pretrained === undefined) return 'it was not built with fromPretrained or fromConfig';
  const changed = [...new Set(namesOf(weights)).symmetricDifference(new Set(namesOf(pretrained.weights)))];
  return changed.length > 0 ? `the program added or removed ${listNames(changed)}` : undefined;
}

/** The values of a weight in the order of its entries in the state dict. */
async function inStateDictOrder({ layout, quantized }: WeightMapping, tensor: ModelTensor, entryCount: number) {
  const [experts = 1, ...matrix] = tensor.shape;
  // NF4 has the outputs first, but GPT-2's Conv1D the inputs.
  const hasPyTorchOrder = layout === 'transposed' || quantized === undefined;
  if (hasPyTorchOrder && 'chunks' in tensor && tensor.inPyTorchOrder) return await tensor.inPyTorchOrder();
  if (layout === 'interleaved') return transposed({ ...tensor, shape: [experts, elementsOf(matrix)] });
  if (layout === 'transposed') return transposed(tensor);
  return entryCount > 1 ? buffered(tensor) : tensor;
}

/** Only a weight that must be transposed is held in memory, while it is written. */
async function toStateDict(mapping: WeightMapping, tensor: ModelTensor): Promise<ModelTensor[]> {
  const entries = stateDictEntries(mapping, tensor.shape);
  const ordered = await inStateDictOrder(mapping, tensor, entries.length);
  let end = 0;
  const converted = entries.map((entry): ModelTensor => {
    const first = end;
    end += elementsOf(entry.shape);
    return { ...partOf(ordered, first, entry.shape), ...entry };
  });
  // PyTorch expects this counter, but reads it only if the momentum is None.
  const counters = mapping.keys
    .filter((key) => key.endsWith('.running_var'))
    .map((key) => ({ name: key.replace(/\w+$/, 'num_batches_tracked'), shape: [], data: Float32Array.of(0) }));
  return [...converted, ...counters];
}
