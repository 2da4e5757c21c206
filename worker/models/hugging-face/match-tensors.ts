import { elementsOf } from '../../engine/tensor.ts';
import {
  type Dtype,
  lineageOf,
  type Origin,
  type PretrainedInfo,
  type StoredDtypes,
  type WeightMapping,
} from '../../program/pretrained.ts';
import { listNames } from '../files/initial-weights.ts';
import { isFloatType } from '../files/read-weights.ts';
import type { FileTensor, SourceTensor, StreamedTensor } from '../files/source-tensor.ts';
import {
  concatenated,
  partOf,
  rescaled,
  roundedToNf4,
  selectRows,
  transposed,
  transposedStack,
  withMeanRows,
} from '../files/weight-edits.ts';
import { AdapterWeights } from './adapter-weights.ts';
import { architectures } from './architectures/architecture.ts';
import { isCausal } from './config.ts';
import { textConfig } from './multimodal.ts';
import { inLayoutOf, isOfExperts, StateDict, stateDictEntries } from './state-dict.ts';
import { TensorTable } from './tensor-table.ts';

/**
 * Matches the tensors in a model's files with the model's weights. It records how each tensor is used (`Fate`), and
 * where each weight comes from (`Origin`). It reads only names, shapes and dtypes. Building, loading and exporting a
 * model all use this match, so they cannot disagree about a tensor.
 */

/** The tensors in a base model's weight files, and in the weight file of its LoRA adapter. */
export interface ModelTensors {
  base: readonly FileTensor[];
  adapter?: readonly FileTensor[] | undefined;
}

/** Where a weight of the model gets its initial values. */
interface MatchedWeight {
  /** Maps the weight to its state dict keys, as the files spell them. */
  mapping: WeightMapping;
  origin: Origin;
  /** Undefined if the weight is initialized randomly. */
  source: SourceTensor | undefined;
  /** The weight's first tensor in the base model's files. It is set even if the adapter replaces the tensor. */
  stored: FileTensor | undefined;
}

export interface TensorMatch {
  table: TensorTable;
  /** The matched weights by name. A weight is omitted if `matchTensors` was given no shape for it. */
  weights: ReadonlyMap<string, MatchedWeight>;
  /**
   * The tensors that training never uses, but that an export must include. `stored` is the tensor in the base model's
   * files. `values` is the same tensor after the adapter has been merged into it.
   */
  copies: readonly { stored: FileTensor; values: StreamedTensor }[];
  /**
   * The state dict keys of the task head that are missing from the files or do not match the model. For a mismatch, the
   * key is followed by an explanation, as in `score.weight ([3, 768] here, [2, 768] in the file)`.
   */
  missing: readonly string[];
  /** The tensors that belong to the head of another task, or to layers that the program has removed. */
  unusedModules: readonly string[];
  problems: { base: readonly string[]; adapter: readonly string[] };
}

export type MatchedInfo = Pick<PretrainedInfo, 'weights' | 'config'> &
  Partial<Pick<PretrainedInfo, 'source' | 'growsEmbeddings' | 'unusedModules' | 'adapterModules'>>;

/** The initial values of an entry of the state dict. */
interface Entry {
  values: StreamedTensor | undefined;
  stored?: FileTensor | undefined;
  isChanged: boolean;
}

/**
 * Matches the tensors in a model's files with the weights of the built model.
 * @param shapes the shape of each weight, by name. A weight without a shape is not matched.
 */
export function matchTensors(
  info: MatchedInfo,
  shapes: ReadonlyMap<string, readonly number[]>,
  tensors: ModelTensors,
): TensorMatch {
  const matcher = new Matcher(info, tensors);
  const { table, stateDict, adapter, mappings } = matcher;
  const weights = new Map<string, MatchedWeight>();
  for (const mapping of mappings) {
    const shape = shapes.get(mapping.name);
    if (shape !== undefined) weights.set(mapping.name, matcher.match(mapping, shape));
  }
  for (const { keys, tiedKey } of mappings) if (tiedKey !== undefined) adapter?.tieHead(keys[0]!, tiedKey);
  const copies = stateDict.copied.map((stored) => ({ stored, values: adapter?.mergedCopy(stored) ?? stored }));

  const isOfOtherHead = otherHeadsOf(info);
  adapter?.skip(isOfOtherHead);
  const removed = mappings.filter(({ name, role }) => !shapes.has(name) && role !== 'adapter');
  const ofRemovedLayers = new Set(removed.flatMap(({ keys }) => keys.map((key) => stateDict.find(key))));
  const withoutFate = () => stateDict.files.tensors.filter((tensor) => table.fateOf(tensor) === undefined);
  const unusedModules = withoutFate().filter((tensor) => ofRemovedLayers.has(tensor) || isOfOtherHead(tensor.name));
  for (const tensor of unusedModules) table.assign(tensor, 'replaced');
  const unreadable = stateDict.files.problems;
  const base = unreadable.length > 0 ? unreadable : baseProblems(matcher.lacking, withoutFate());
  return {
    table,
    weights,
    copies,
    missing: matcher.missing,
    unusedModules: unusedModules.map(({ name }) => name),
    problems: { base, adapter: adapter?.problems() ?? [] },
  };
}

/** The heads of a decoder. A multimodal model's files may have the first within its text model. */
const decoderHeads = /^((language_model\.)?lm_head|score)\./;

/** Returns a test for the keys that may stay unused, because they can be those of a head that the model lacks. */
function otherHeadsOf({ config }: MatchedInfo): (key: string) => boolean {
  const { otherHeads } = architectures.get(textConfig(config)['model_type']) ?? {};
  const isLanguageModel = isCausal(String(config['architectures']));
  return (key) => otherHeads?.test(key) === true || (!isLanguageModel && decoderHeads.test(key));
}

function baseProblems(lacking: readonly string[], unknown: readonly FileTensor[]): string[] {
  if (lacking.length > 0) return [`config.json does not match the weights, which lack ${listNames(lacking)}`];
  if (unknown.length === 0) return [];
  const problem = `config.json does not match the weights, which also have ${listNames(unknown.map(({ name }) => name))}`;
  const advice = 'if they have no effect, load the model with transformers and save it again, which drops them';
  return [`${problem}; check model_type and the overrides in config; ${advice}`];
}

class Matcher {
  readonly table: TensorTable;
  readonly stateDict: StateDict;
  readonly adapter: AdapterWeights | undefined;
  readonly mappings: readonly WeightMapping[];
  /**
   * State dict keys that are absent from the files or have the wrong shape. `missing` lists the keys of the task head,
   * and `lacking` lists all other keys.
   */
  readonly missing: string[] = [];
  readonly lacking: string[] = [];
  readonly #info: MatchedInfo;
  /** Keys of the embeddings and heads that have trainable tokens, as with PEFT's `trainable_token_indices`. */
  readonly #tablesWithTokenRows: ReadonlySet<string | undefined>;

  constructor(info: MatchedInfo, { base, adapter }: ModelTensors) {
    this.#info = info;
    this.table = new TensorTable([...base, ...(adapter ?? [])]);
    this.stateDict = new StateDict(info, base, this.table);
    this.adapter = adapter && new AdapterWeights(info.source!.adapter!, info, adapter, this.table);
    this.mappings = info.weights.map((mapping) => inLayoutOf(mapping, (key) => this.stateDict.find(key) !== undefined));
    this.#tablesWithTokenRows = new Set(info.weights.filter(({ tokenIds }) => tokenIds).map(({ adapts }) => adapts));
  }

  match(mapping: WeightMapping, shape: readonly number[]): MatchedWeight {
    const random = { mapping, origin: 'new', source: undefined, stored: undefined } as const;
    const isLowRank = mapping.role === 'adapter' && mapping.tokenIds === undefined;
    if (isLowRank && this.adapter === undefined) return random;
    const expected = stateDictEntries(mapping, shape);
    const entries = expected.map(({ name, shape: [rows] }): Entry => {
      if (isLowRank) return { values: this.adapter!.matrix(mapping), isChanged: true };
      return mapping.tokenIds === undefined ? this.#entry(mapping, name, rows) : this.#tokenRows(mapping);
    });
    const mismatches = expected.flatMap((entry, at) =>
      mismatchOf(mapping.tiedTo ?? entry.name, entry.shape, entries[at]!),
    );
    if (mapping.role === 'newHead' && mismatches.length === 0)
      mismatches.push(...mapping.keys.map((key) => `${key} (the file's is for other labels)`));
    if (mismatches.length > 0) {
      const isHead = mapping.role === 'head' || mapping.role === 'newHead';
      (isHead ? this.missing : this.lacking).push(...mismatches);
      return random;
    }

    const parts = entries.map(({ values }) =>
      mapping.layout === 'transposedStack' ? transposedStack(values!) : values!,
    );
    const whole = concatenated(mapping.name, shape, parts);
    const mergesExperts = mapping.isMerged && isOfExperts(mapping);
    const values = (mergesExperts ? this.adapter?.mergedExperts(mapping, whole) : undefined) ?? whole;
    const isChanged = values !== whole || entries.some((entry) => entry.isChanged);
    // `storedAs` identifies the weight's values, so that weights with the same values are read only once. Tied weights
    // get the same `storedAs`, unless the adapter changes their values.
    const storedAs = JSON.stringify([parts.map(({ name }) => name), isChanged && [mapping.keys, mapping.isMerged]]);
    const unchangedOrigin = mapping.role === 'adapter' ? 'new' : 'base';
    return {
      mapping,
      origin: isChanged ? 'adapter' : unchangedOrigin,
      source: {
        ...(mapping.scoreScale ? rescaled(values, mapping.scoreScale, 'standard') : values),
        storedAs,
        ...transpositionOf(mapping, shape),
      },
      stored: entries[0]!.stored,
    };
  }

  /**
   * Computes the initial values for a state dict key. As in transformers and PEFT, it loads the base model's tensor,
   * resizes the tensor to the vocabulary size if needed, and then applies the adapter.
   */
  #entry(mapping: WeightMapping, key: string, rows: number | undefined): Entry {
    const { stateDict, table } = this;
    // Skip the adapter for a single expert's tensor. `match` merges the adapter after it has stacked all experts.
    const adapter = isOfExperts(mapping) ? undefined : this.adapter;
    const tiedKeys = [mapping.tiedTo, key, mapping.tiedKey].filter((each) => each !== undefined);
    const stored = table.tie(tiedKeys.map((each) => stateDict.find(each)));
    const replacement = adapter?.replacement(key, tiedKeys);
    table.assign(stored, replacement === undefined && mapping.role !== 'newHead' ? 'loaded' : 'replaced');
    const provider = replacement ?? stored;
    if (provider === undefined || !isFloatType(provider.dtype)) return { values: undefined, stored, isChanged: false };

    const resized = this.#resized(provider, rows, provider === stored);
    if (adapter === undefined) return { values: resized, stored, isChanged: false };
    let values = mapping.wasQuantized && provider === stored ? this.#roundedToNf4(mapping, stored) : resized;
    if (mapping.isMerged || !this.#tablesWithTokenRows.has(key)) values = adapter.withTokenRows(key, values);
    if (mapping.isMerged) values = adapter.merged(mapping, key, values);
    return { values, stored, isChanged: provider !== stored || values !== resized };
  }

  /**
   * Returns the initial embedding or head rows of the trainable tokens. The rows come from the adapter if it has them,
   * and otherwise from the base model.
   */
  #tokenRows({ adapts, tokenIds }: WeightMapping): Entry {
    const ofTable = this.mappings.find(({ keys }) => keys[0] === adapts)!;
    const { values: table, isChanged } = this.#entry(ofTable, adapts!, this.#vocabSize);
    const trained = table && (this.adapter?.withTokenRows(adapts!, table) ?? table);
    return { values: trained && selectRows(trained, tokenIds!), isChanged: isChanged || trained !== table };
  }

  /**
   * Resizes an embedding or output head to the vocabulary size, like `resize_token_embeddings` in transformers. The
   * tensor shrinks only if an adapter was trained with a smaller vocabulary than the base model has.
   */
  #resized(tensor: FileTensor, rows: number | undefined, isOfBase: boolean): StreamedTensor {
    const [storedRows = 0] = tensor.shape;
    if (!this.#info.growsEmbeddings || rows !== this.#vocabSize) return tensor;
    if (storedRows < rows) return withMeanRows(tensor, rows);
    const shrinks = storedRows > rows && isOfBase && this.#info.source?.adapter !== undefined;
    return shrinks ? partOf(tensor, 0, tensor.shape.with(0, rows)) : tensor;
  }

  get #vocabSize(): number {
    return Number(textConfig(this.#info.config)['vocab_size']);
  }

  /**
   * Rounds a tensor to NF4, like QLoRA. If several projections are fused into one weight, they are concatenated before
   * rounding, because one NF4 block may span two projections.
   */
  #roundedToNf4({ layout, keys }: WeightMapping, entry: StreamedTensor): StreamedTensor {
    // A weight in GPT-2's Conv1D layout is a single [inputs, outputs] tensor, so transpose it for rounding.
    if (layout !== 'transposed') return transposed(roundedToNf4(transposed(entry)));
    const fused: StreamedTensor[] = keys.flatMap((key) => this.stateDict.find(key) ?? []);
    const sizeOf = (entries: StreamedTensor[]) => entries.reduce((sum, { shape }) => sum + elementsOf(shape), 0);
    const matrix = roundedToNf4(concatenated(entry.name, [sizeOf(fused)], fused));
    return partOf(matrix, sizeOf(fused.slice(0, fused.indexOf(entry))), entry.shape);
  }
}

/** Returns a message if the tensor for `key` is missing or has the wrong shape. Otherwise returns an empty list. */
function mismatchOf(key: string, shape: readonly number[], { values, stored }: Entry): string[] {
  if (values === undefined) return [stored === undefined ? key : `${key} (${stored.dtype} in the file, and no float)`];
  if (values.shape.join() === shape.join()) return [];
  return [`${key} ([${shape.join(', ')}] here, [${values.shape.join(', ')}] in the file)`];
}

/** The transposition from PyTorch's axis order to the model's axis order, if the weight needs one. */
function transpositionOf({ layout }: WeightMapping, shape: readonly number[]): Pick<SourceTensor, 'transposed'> {
  if (layout === 'interleaved') return { transposed: { inputs: shape[0]!, outputs: elementsOf(shape.slice(1)) } };
  const [inputs = 1, outputs = 1] = shape.slice(-2);
  return layout === 'transposed' ? { transposed: { inputs, outputs } } : {};
}

/**
 * Returns `info` extended with each weight's origin and dtype, and with the tensors to copy into an export. If the
 * files do not match the model, no error is reported until the weights are loaded. This is because the program's
 * `initialWeights` may replace these files.
 */
export function withOrigins(
  info: PretrainedInfo,
  shapes: ReadonlyMap<string, readonly number[]>,
  tensors: ModelTensors,
): PretrainedInfo {
  const { table, weights, copies } = matchTensors(info, shapes, tensors);
  const carried = tensors.adapter?.filter((tensor) => table.fateOf(tensor) === 'copied') ?? [];
  return {
    ...info,
    weights: info.weights.map((each) => {
      const { mapping = each, origin = 'new' } = weights.get(each.name) ?? {};
      return { ...mapping, origin };
    }),
    dtypes: dtypesOf(info, [...weights.values()], shapes),
    copiedFrom: [
      ...new Set(copies.flatMap(({ stored }) => [stored.file, stored.quantized?.scales.file ?? stored.file])),
    ],
    ...(carried.length > 0 && { carried: carried.map(({ name, shape }) => ({ name, shape })) }),
  };
}

const dtypeNames: Readonly<Record<string, Dtype>> = { BF16: 'bfloat16', F16: 'float16' };

export const dtypeOf = ({ dtype }: FileTensor): Dtype => dtypeNames[dtype] ?? 'float32';

/**
 * Returns the original dtypes of the weights. If an earlier job exported the model in float32, the files no longer show
 * these dtypes, so they are read from the model's config.
 */
function dtypesOf(
  { config }: PretrainedInfo,
  weights: readonly MatchedWeight[],
  shapes: ReadonlyMap<string, readonly number[]>,
): StoredDtypes {
  const byName = new Map<string, Dtype>();
  const elements = new Map<Dtype, number>();
  for (const { mapping, stored } of weights) {
    if (stored === undefined) continue;
    const dtype = dtypeOf(stored);
    byName.set(mapping.name, dtype);
    elements.set(dtype, (elements.get(dtype) ?? 0) + elementsOf(shapes.get(mapping.name)!));
  }
  const [usual = 'float32'] = [...elements].sort(([, a], [, b]) => b - a)[0] ?? [];
  const { dtype: original, otherDtypes = {} } = lineageOf(config);
  if (usual === 'float32' && original !== undefined) return { usual: original, others: otherDtypes };
  return { usual, others: Object.fromEntries([...byName].filter(([, dtype]) => dtype !== usual)) };
}
