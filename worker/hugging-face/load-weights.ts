import { isDeepStrictEqual } from 'node:util';
import { type ElementRange, overlap } from '../checkpoint/shards.ts';
import { allTensors, type StateLayout, withoutSlots } from '../checkpoint/state-buffer.ts';
import { elementsOf } from '../engine/tensor.ts';
import { formatBytes } from '../format.ts';
import { type DownloadProgress, maxBytesOf, openRepository, type Repository } from '../hub/repository.ts';
import { readConfined } from '../io/local-files.ts';
import { listNames, type WeightMatch } from '../model-files/initial-weights.ts';
import { readShards, readWeights, shardNamesOf } from '../model-files/read-weights.ts';
import type { SourceTensor, StreamedTensor } from '../model-files/source-tensor.ts';
import type { PretrainedInfo, PretrainedSource, WeightMapping } from '../program/pretrained.ts';
import { isCausal, modelError, parseJson, quantizedError } from './config.ts';
import { isTextWeight, multimodalModels, textBackbone, textConfig } from './multimodal.ts';

/** Constants that older versions of transformers saved with the weights. */
const buffers = /\.(attn\.(masked_)?bias|inv_freq|position_ids|num_batches_tracked)$/;

/** The scales of FP8, GPTQ, AWQ, bitsandbytes and compressed-tensors. The values beside them are not even read. */
const quantizationScales = /\.(weight_scale(_inv)?|scales|absmax|quant_map|SCB)$/;

/** The name of the weights or of their index. Throws ProgramError unless they are safetensors. */
export function weightsFileOf({ source, names, unavailable }: Repository): string {
  const found = ['model.safetensors', 'model.safetensors.index.json'].find((name) => names.includes(name));
  if (found !== undefined) return found;
  const pickle = names.find((name) => /\.(bin|pt|pth|ckpt)$/.test(name));
  const problem =
    pickle === undefined
      ? 'it has no model.safetensors'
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
  { name, commit }: PretrainedSource,
  onProgress?: (progress: DownloadProgress) => void,
): Promise<string[]> {
  const repository = await openRepository(name, commit, process.env);
  const file = weightsFileOf(repository);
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

/** Opens the weights without reading values. */
export async function openStateDict(
  source: PretrainedSource,
  onDownload?: (progress: DownloadProgress) => void,
): Promise<StreamedTensor[]> {
  return await readShards(await fetchWeights(source, onDownload), (path) => readWeights(path, '/'));
}

/** The entries of the state dict that make up a weight, with their PyTorch shapes. */
export function stateDictEntries({ keys, units, layout }: WeightMapping, shape: readonly number[]) {
  return keys.map((name, at) => {
    const part = shape.with(shape.length - 1, units?.[at] ?? (shape.at(-1) as number));
    if (layout === 'transposed') return { name, shape: [...part.slice(-2).reverse(), ...part.slice(0, -2)] };
    return { name, shape: layout === 'batched' ? [1, ...part] : part };
  });
}

/**
 * Throws ProgramError if a weight other than a classification head is missing or has another shape, or if the files
 * have backbone weights that the architecture lacks.
 */
export async function matchStateDict(
  modelName: string,
  layout: StateLayout,
  { weights: mappings, config }: Pick<PretrainedInfo, 'weights' | 'config'>,
  whole: readonly StreamedTensor[],
): Promise<WeightMatch> {
  if (whole.some(({ name }) => quantizationScales.test(name))) throw quantizedError(modelName);
  const multimodal = multimodalModels.get(config['model_type']);
  const stateDict = multimodal
    ? whole.filter(({ name }) => isTextWeight(name)).map((each) => ({ ...each, name: multimodal.savedKey(each.name) }))
    : whole;
  const shapes = new Map(allTensors(layout).map(({ name, shape }) => [name, shape]));
  // Early BERT checkpoints say gamma and beta.
  const byKey = new Map(
    stateDict.map((each) => [each.name.replace(/gamma$/, 'weight').replace(/beta$/, 'bias'), each]),
  );
  // The keys of a base model, such as GPT2Model, lack the first component. Those of Qwen3.5's text model may have more.
  const find = (key: string) =>
    byKey.get(key) ?? byKey.get(key.slice(key.indexOf('.') + 1)) ?? byKey.get(key.replace(/^model\b/, textBackbone));
  const unused = new Set(stateDict.filter(({ name }) => !buffers.test(name)));
  const sources = new Map<string, SourceTensor>();
  const mapped = new Set(mappings.map(({ name }) => name));
  // Starts with the weights that the program added.
  const missing = withoutSlots(allTensors(layout)).flatMap(({ name }) => (mapped.has(name) ? [] : [name]));
  const problems: string[] = [];
  for (const mapping of mappings) {
    const shape = shapes.get(mapping.name);
    if (shape === undefined || mapping.role === 'adapter') continue;
    const keys = mapping.tiedTo === undefined ? mapping.keys : [mapping.tiedTo];
    const parts = keys.flatMap((key) => find(key) ?? []);
    for (const part of parts) unused.delete(part);
    const mismatches = stateDictEntries({ ...mapping, keys }, shape).flatMap(({ name, shape: expected }) => {
      const actual = find(name)?.shape.join(', ');
      if (actual === undefined) return [name];
      return actual === expected.join(', ') ? [] : [`${name} ([${expected.join(', ')}] here, [${actual}] in the file)`];
    });
    if (mismatches.length > 0) (isPretrained(mapping.role) ? problems : missing).push(...mismatches);
    else if (mapping.role === 'newHead') missing.push(...keys.map((key) => `${key} (the file's is for other labels)`));
    else sources.set(mapping.name, concatenated(mapping, shape, parts));
  }
  if (problems.length > 0)
    throw modelError(modelName, `config.json does not match the weights, which lack ${listNames(problems)}`);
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
    missing,
    missingFrozen: [],
    unused: unusedNames,
    hasFixedNames: true,
  };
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

/** PyTorch's output axis is the first, so concatenating along it reads the parts in sequence. */
function concatenated(
  { name, layout }: WeightMapping,
  shape: readonly number[],
  parts: StreamedTensor[],
): SourceTensor {
  async function* chunks(range: ElementRange = { first: 0, end: Infinity }) {
    let start = 0;
    for (const part of parts) {
      const { first, end } = overlap(range, { first: start, end: start + elementsOf(part.shape) });
      if (first < end) yield* part.chunks({ first: first - start, end: end - start });
      start += elementsOf(part.shape);
    }
  }
  const [inputs = 1, outputs = 1] = shape.slice(-2);
  const storedAs = JSON.stringify(parts.map((part) => part.name));
  return { name, shape, chunks, storedAs, ...(layout === 'transposed' && { transposed: { inputs, outputs } }) };
}
