import { isDeepStrictEqual } from 'node:util';
import { allTensors, type StateLayout, withoutSlots } from '../../checkpoint/state-buffer.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { formatBytes } from '../../format.ts';
import { readConfined } from '../../io/local-files.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import type { ModelLocation, PretrainedInfo, PretrainedSource, WeightMapping } from '../../program/pretrained.ts';
import { listNames, type WeightMatch } from '../files/initial-weights.ts';
import { readShards, readWeights, shardNamesOf } from '../files/read-weights.ts';
import type { SourceTensor, StreamedTensor } from '../files/source-tensor.ts';
import { concatenated, partOf, roundedToNf4, selectRows, transposed, withMeanRows } from '../files/weight-edits.ts';
import { AdapterWeights } from './adapter-weights.ts';
import { architectures } from './architectures/architecture.ts';
import { isCausal, modelError, parseJson, quantizedError } from './config.ts';
import { openModelFiles } from './model-source.ts';
import { multimodalModels, textBackbone, textConfig } from './multimodal.ts';
import { type DownloadProgress, isWeights, maxBytesOf, type Repository } from './repository.ts';
import { inLayoutOf, isOfExperts, isPassedOn, stateDictEntries } from './state-dict.ts';

/** Constants that older versions of transformers saved with the weights. */
const buffers = /\.(attn\.(masked_)?bias|inv_freq|position_ids|num_batches_tracked)$/;

/** The scales of FP8, GPTQ, AWQ, bitsandbytes and compressed-tensors. The values beside them are not even read. */
const quantizationScales = /\.(weight_scale(_inv)?|scales|absmax|quant_map|SCB)$/;

export const weightsFiles = {
  model: ['model.safetensors', 'model.safetensors.index.json'],
  adapter: ['adapter_model.safetensors'],
};
type WeightsKind = keyof typeof weightsFiles;

/** The name of the weights or of their index. Throws ProgramError unless they are safetensors. */
export function weightsFileOf({ source, names, unavailable }: Repository, kind: WeightsKind = 'model'): string {
  const found = weightsFiles[kind].find((name) => names.includes(name));
  if (found !== undefined) return found;
  const pickle = names.find((name) => /\.(bin|pt|pth|ckpt)$/.test(name));
  const problem =
    pickle === undefined
      ? `it has no ${weightsFiles[kind][0]}`
      : `its weights are only in a pickle file (${pickle}), which can run arbitrary code when loaded`;
  throw unavailable ?? modelError(source.name, `${problem}; convert the model with save_pretrained of transformers`);
}

const isPretrained = (role: WeightMapping['role']) => role === 'backbone' || role === 'saved';

/** Below this, the exact comparison of shapes comes early enough, and names the weights. */
const minCheckedParameters = 2 ** 24;

/**
 * Throws ProgramError if config.json declares more parameters than the weight files have bytes. The state buffer is
 * allocated from the config alone, before the weights are downloaded.
 */
export function checkDeclaredSize(
  { source, weights, weightsBytes = Infinity }: PretrainedInfo,
  layout: StateLayout,
): void {
  const backbone = new Set(
    weights.flatMap(({ name, role, tiedTo, isReference }) =>
      isPretrained(role) && !tiedTo && !isReference ? [name] : [],
    ),
  );
  const stored = allTensors(layout).filter(({ name }) => backbone.has(name));
  const parameters = stored.reduce((sum, { shape }) => sum + elementsOf(shape), 0);
  if (source === undefined || parameters <= Math.max(weightsBytes, minCheckedParameters)) return;
  const sizes = `it declares ${parameters} parameters, but the files have ${formatBytes(weightsBytes)}`;
  throw modelError(source.name, `config.json does not match the weights: ${sizes}; download the whole model again`);
}

/** Downloads the files of the weights unless they are cached, and returns their paths. */
export async function fetchWeights(
  { name, commit }: ModelLocation,
  onProgress?: (progress: DownloadProgress) => void,
  kind: WeightsKind = 'model',
): Promise<string[]> {
  const repository = await openModelFiles(name, commit);
  const file = weightsFileOf(repository, kind);
  let shards = [file];
  if (file.endsWith('.json')) {
    const [path] = (await repository.fetch([file])) as [string];
    const names = shardNamesOf(parseJson(name, file, readConfined(path, maxBytesOf(file))));
    if (!names?.every((shard) => /^[^/]+\.safetensors$/.test(shard)))
      throw modelError(name, `${file} has no valid weight_map`);
    shards = names;
  }
  return await repository.fetch(shards, onProgress);
}

/**
 * Tells which keys the weights have, from their index or the header of their only file. It downloads no weights.
 * @returns undefined if neither is within reach
 */
export async function peekKeys(repository: Repository): Promise<((key: string) => boolean) | undefined> {
  const file = weightsFiles.model.find((name) => repository.names.includes(name));
  if (file === undefined) return undefined;
  const readStart = async (bytes: number) => {
    if (repository.readStart !== undefined && isWeights(file)) return await repository.readStart(file, bytes);
    const [path] = (await repository.fetch([file])) as [string];
    const content = Buffer.alloc(Math.min(bytes, (await defaultStorage.stat(path))?.bytes ?? 0));
    if (content.length > 0) await defaultStorage.read(path, 0, content);
    return content;
  };
  const size = await readStart(8);
  if (size.length < 8) return undefined;
  const maxBytes = maxBytesOf('model.safetensors.index.json');
  const listing = await readStart(file.endsWith('.json') ? maxBytes : Math.min(maxBytes, 8 + size.readUInt32LE(0)));
  return (key) => listing.includes(`"${key}"`);
}

/** Opens the weights without reading values. */
export async function openStateDict(
  source: ModelLocation,
  onDownload?: (progress: DownloadProgress) => void,
): Promise<StreamedTensor[]> {
  return await readShards(await fetchWeights(source, onDownload), (path) => readWeights(path, '/'));
}

/** Opens the adapter that the model starts from, if it has one. */
export async function openAdapter({
  source,
  config,
  adapterModules,
}: PretrainedInfo): Promise<AdapterWeights | undefined> {
  if (source?.adapter === undefined) return undefined;
  const [path] = (await fetchWeights(source.adapter, undefined, 'adapter')) as [string];
  const multimodal = multimodalModels.get(config['model_type']);
  const savedKey = (name: string) => {
    if (multimodal === undefined) return architectures.get(config['model_type'])?.savedKey?.(name) ?? name;
    // The adapter may have been trained on the text model alone.
    return multimodal.savedKey(name.replace(/^model\.(?=layers|embed_tokens|norm)/, `${textBackbone}.`));
  };
  const adapter = new AdapterWeights(source.adapter, await readWeights(path, '/'), savedKey);
  adapter.requireModules(adapterModules!);
  return adapter;
}

/** The file of an adapter that lies beside a whole model, and is therefore not loaded. */
export async function unusedAdapter({ name, commit, adapter }: PretrainedSource): Promise<string[]> {
  const { names } = await openModelFiles(name, commit);
  return adapter?.name === name ? [] : weightsFiles.adapter.filter((file) => names.includes(file));
}

/**
 * Throws ProgramError if a weight other than a classification head is missing or has another shape, or if the files
 * have backbone weights that the architecture lacks.
 */
export async function matchStateDict(
  modelName: string,
  layout: StateLayout,
  info: Pick<PretrainedInfo, 'weights' | 'config' | 'growsEmbeddings' | 'unusedModules'>,
  whole: readonly StreamedTensor[],
  adapter?: AdapterWeights,
): Promise<WeightMatch> {
  if (whole.some(({ name }) => quantizationScales.test(name))) throw quantizedError(modelName);
  const { config, growsEmbeddings } = info;
  const { savedKey = String } = multimodalModels.get(config['model_type']) ?? {};
  const stateDict = whole
    .filter(({ name }) => !isPassedOn(info, name))
    .map((each) => ({ ...each, name: savedKey(each.name) }));
  const shapes = new Map(allTensors(layout).map(({ name, shape }) => [name, shape]));
  // Early BERT checkpoints say gamma and beta.
  const byKey = new Map(
    stateDict.map((each) => [each.name.replace(/gamma$/, 'weight').replace(/beta$/, 'bias'), each]),
  );
  // The keys of a base model, such as GPT2Model, lack the first component. Those of Qwen3.5's text model may have more.
  const find = (key: string) =>
    byKey.get(key) ?? byKey.get(key.slice(key.indexOf('.') + 1)) ?? byKey.get(key.replace(/^model\b/, textBackbone));
  const mappings = info.weights.map((mapping) => inLayoutOf(mapping, (key) => find(key) !== undefined));
  const unused = new Set(stateDict.filter(({ name }) => !buffers.test(name)));
  const sources = new Map<string, SourceTensor>();
  const mapped = new Set(mappings.map(({ name }) => name));
  // Starts with the weights that the program added.
  const missing = withoutSlots(allTensors(layout)).flatMap(({ name }) => (mapped.has(name) ? [] : [name]));
  const problems: string[] = [];
  const adapted = new Set(
    mappings.filter(({ role, isMerged }) => role === 'adapter' || isMerged).map(({ name }) => name),
  );
  const vocabSize = textConfig(config)['vocab_size'];
  /** The initial values of an entry of the state dict, after the changes of added tokens and of the adapter. */
  const initialValues = (mapping: WeightMapping, key: string, rows: number | undefined) => {
    const stored = find(mapping.tiedTo ?? key);
    if (stored !== undefined) unused.delete(stored);
    const grows = growsEmbeddings && stored !== undefined && rows === vocabSize && stored.shape[0]! < rows!;
    const base = grows ? withMeanRows(stored, rows!) : stored;
    if (adapter === undefined || isOfExperts(mapping)) return base;
    if (grows) adapter.requireTrainedRows(mapping, key, stored.shape[0]!);
    const fused = mapping.keys.flatMap((each) => find(each) ?? []);
    const values = adapter.apply(
      mapping,
      key,
      base && mapping.wasQuantized ? roundedEntry(mapping, base, fused) : base,
    );
    if (values !== base) adapted.add(mapping.name);
    return values;
  };
  const adapterValues = (mapping: WeightMapping) => {
    if (mapping.tokenIds === undefined) return adapter?.matrix(mapping);
    const table = initialValues(mapping, mapping.adapts!, Number(vocabSize));
    return table && selectRows(table, mapping.tokenIds);
  };
  for (const mapping of mappings) {
    const shape = shapes.get(mapping.name);
    const isNewAdapter = mapping.role === 'adapter' && mapping.tokenIds === undefined && adapter === undefined;
    if (shape === undefined || isNewAdapter) continue;
    const entries = stateDictEntries(mapping, shape);
    const found = entries.map(({ name, shape: [rows] }) =>
      mapping.role === 'adapter' ? adapterValues(mapping) : initialValues(mapping, name, rows),
    );
    const parts = found.filter((part) => part !== undefined);
    const keys = entries.map(({ name }) => mapping.tiedTo ?? name);
    const mismatches = entries.flatMap(({ shape: expected }, at) => {
      const actual = found[at]?.shape.join(', ');
      if (actual === undefined) return [keys[at]!];
      return actual === expected.join(', ')
        ? []
        : [`${keys[at]} ([${expected.join(', ')}] here, [${actual}] in the file)`];
    });
    if (mismatches.length > 0)
      (mapping.role === 'head' || mapping.role === 'newHead' ? missing : problems).push(...mismatches);
    else if (mapping.role === 'newHead') missing.push(...keys.map((key) => `${key} (the file's is for other labels)`));
    else sources.set(mapping.name, sourceOf(mapping, shape, parts, adapter));
  }
  if (problems.length > 0)
    throw modelError(modelName, `config.json does not match the weights, which lack ${listNames(problems)}`);
  adapter?.requireAllUsed();
  const expected = new Set(mappings.flatMap(({ keys, tiedTo }) => (tiedTo ? [] : keys.map(find))));
  const leftOver = [...unused].filter((tensor) => !expected.has(tensor));
  const embeddingKey = mappings[0]!.keys[0]!;
  checkBackbone(modelName, leftOver, byKey.has(embeddingKey) ? embeddingKey.replace(/\..*/, '.') : '');
  // Some files repeat a tied head. If it differs, transformers does not tie it.
  const head = leftOver.find(({ name }) => /(^|\.)lm_head\.weight$/.test(name));
  const isTied = textConfig(config)['tie_word_embeddings'] !== false;
  if (head !== undefined && isTied && isCausal(String(config['architectures']))) {
    if (!(await startEqually(head, find(embeddingKey)))) {
      const advice = 'set config: { tie_word_embeddings: false }';
      throw modelError(modelName, `config.json ties lm_head to the embedding, but their weights differ; ${advice}`);
    }
    unused.delete(head);
  }
  const unusedNames = [...unused].map(({ name }) => name);
  return {
    sources,
    matched: [...sources.keys()],
    ofBaseModel: [...sources.keys()].filter((name) => !adapted.has(name)),
    missing,
    missingFrozen: [],
    unused: unusedNames,
    hasFixedNames: true,
  };
}

/**
 * The values that QLoRA computed with. Fused projections are quantized as one matrix, so a block may span two of them.
 * @param fused the entries of the mapping, including `entry`
 */
function roundedEntry({ layout }: WeightMapping, entry: StreamedTensor, fused: StreamedTensor[]): StreamedTensor {
  // GPT-2's Conv1D is stored as [inputs, outputs], in a single entry.
  if (layout !== 'transposed') return transposed(roundedToNf4(transposed(entry)));
  const sizeOf = (entries: StreamedTensor[]) => entries.reduce((sum, { shape }) => sum + elementsOf(shape), 0);
  const matrix = roundedToNf4(concatenated(entry.name, [sizeOf(fused)], fused));
  return partOf(matrix, sizeOf(fused.slice(0, fused.indexOf(entry))), entry.shape);
}

/**
 * Weights that remain in the backbone mean that config.json describes another model. Those of other heads do not.
 * @param prefix of the backbone's keys in the file
 */
function checkBackbone(modelName: string, leftOver: readonly StreamedTensor[], prefix: string): void {
  const names = leftOver
    .map(({ name }) => name)
    .filter((name) => name.startsWith(prefix) && !/(^|\.)(pooler|mask_token|lm_head)\b/.test(name));
  if (names.length === 0) return;
  const problem = `config.json does not match the weights, which also have ${listNames(names)}`;
  throw modelError(modelName, `${problem}; check model_type and the overrides in config`);
}

/** Compares a few rows, since a table may have gigabytes and training changes all of it. */
async function startEqually(a: StreamedTensor, b: StreamedTensor | undefined): Promise<boolean> {
  const start = async (tensor: StreamedTensor | undefined) => {
    for await (const chunk of tensor?.chunks({ first: 0, end: Math.min(2 ** 14, elementsOf(tensor.shape)) }) ?? [])
      return chunk.slice();
    return undefined;
  };
  return isDeepStrictEqual(await start(a), await start(b));
}

/** PyTorch's output axis is the first, as is that of the experts, so concatenating reads the parts in sequence. */
function sourceOf(
  mapping: WeightMapping,
  shape: readonly number[],
  parts: StreamedTensor[],
  adapter: AdapterWeights | undefined,
): SourceTensor {
  const { name, layout, keys, isMerged } = mapping;
  const whole = concatenated(name, shape, parts);
  // A merged head that starts from a tied embedding gets an update of its own.
  const storedAs = JSON.stringify([parts.map((part) => part.name), isMerged && keys]);
  if (adapter !== undefined && isOfExperts(mapping)) return { ...adapter.applyToExperts(mapping, whole), storedAs };
  if (layout === 'interleaved')
    return { ...whole, storedAs, transposed: { inputs: shape[0]!, outputs: elementsOf(shape.slice(1)) } };
  const [inputs = 1, outputs = 1] = shape.slice(-2);
  return { ...whole, storedAs, ...(layout === 'transposed' && { transposed: { inputs, outputs } }) };
}
