import type { AdapterSource, PretrainedInfo, WeightMapping } from '../../program/pretrained.ts';
import { listNames } from '../files/initial-weights.ts';
import type { StreamedTensor } from '../files/source-tensor.ts';
import {
  concatenated,
  partOf,
  roundedToNf4,
  transposed,
  withLowRankUpdate,
  withMeanRows,
  withRows,
} from '../files/weight-edits.ts';
import { sizeIn, targetsModule, targetsParameter } from './architectures/lora-targets.ts';
import { modelError } from './config.ts';
import { isOfRouter } from './state-dict.ts';

/** What an adapter can hold for one weight of its base model. */
type Part = 'A' | 'B' | 'tokenRows' | 'replacement';

const partPatterns: readonly [RegExp, Part][] = [
  [/\.lora_(A\.weight|embedding_A)$/, 'A'],
  [/\.lora_(B\.weight|embedding_B)$/, 'B'],
  [/\.token_adapter\.trainable_tokens_delta$/, 'tokenRows'],
];

/** Splits a key of an adapter into the parameter that it changes, and how. */
function parseKey(key: string): { parameter: string; part: Part } {
  const name = key.replace(/^base_model\.model\./, '');
  const [suffix, part] = partPatterns.find(([pattern]) => pattern.test(name)) ?? [];
  if (suffix !== undefined) return { parameter: name.replace(suffix, '.weight'), part: part! };
  return { parameter: name.replaceAll(/\.(base_layer|token_adapter)\b/g, ''), part: 'replacement' };
}

const moduleOf = (parameter: string) => parameter.replace(/\.\w+$/, '');

/** The weights of a PEFT adapter, by the key in the base model's files of the weight that they change. */
export class AdapterWeights {
  readonly #source: AdapterSource;
  readonly #savedKey: (name: string) => string;
  readonly #parts = new Map<string, StreamedTensor>();
  readonly #unused: Set<StreamedTensor>;
  /** With transformers 4, each expert was a module with an adapter of its own. */
  readonly #hasExpertModules: boolean;

  /** @param savedKey converts the name of a parameter to its key in the base model's files */
  constructor(source: AdapterSource, tensors: readonly StreamedTensor[], savedKey: (name: string) => string) {
    this.#source = source;
    this.#savedKey = savedKey;
    this.#unused = new Set(tensors);
    this.#hasExpertModules = tensors.some(({ name }) => /\.experts\.\d+\./.test(name));
    for (const tensor of tensors) {
      const { parameter, part } = parseKey(tensor.name);
      this.#parts.set(`${savedKey(parameter)} ${part}`, tensor);
    }
  }

  /** The stored values of a matrix of the adapter that is continued. */
  matrix({ adapts, keys, layout }: WeightMapping): StreamedTensor | undefined {
    return layout === 'transposed' ? this.#take(adapts!, parseKey(keys[0]!).part) : this.#takeOfExperts(keys[0]!);
  }

  /** A stack of experts, `[experts, outputs, inputs]`, with its low-rank updates if the mapping is merged. */
  applyToExperts(mapping: WeightMapping, stored: StreamedTensor): StreamedTensor {
    const { isMerged, wasQuantized, adapterKeys = [] } = mapping;
    if (!isMerged) return stored;
    const stack = wasQuantized ? roundedToNf4(stored) : stored;
    if (this.#hasExpertModules) return this.#applyToEachExpert(mapping, stack);
    if (adapterKeys.length === 0) return stack;
    const [a, b] = adapterKeys.map((key) => this.#takeOfExperts(key));
    if (a === undefined || b === undefined) throw this.#lacking(adapterKeys);
    const module = moduleOf(parseKey(a.name).parameter).replace(/\.base_layer$/, '');
    const { rank, alpha } = sizeIn(
      this.#source.lora,
      `${module}.${mapping.name.replace(/.*\/(\w+)_kernel/, '$1_proj')}`,
    );
    const [experts, outputs, inputs] = stack.shape as [number, number, number];
    this.#requireShape(a, [experts * rank, inputs]);
    this.#requireShape(b, [outputs, rank * experts]);
    // PEFT stores A as [experts, rank, inputs] and B as [outputs, rank, experts], each flattened to a matrix.
    const stackOfA = { ...a, shape: [experts, rank, inputs] };
    const stackOfB = { ...transposed({ ...b, shape: [outputs * rank, experts] }), shape: [experts, outputs, rank] };
    return withLowRankUpdate(stack, stackOfB, stackOfA, alpha / rank);
  }

  /**
   * The weight `key` with the modules that the adapter has saved in full, and its trained tokens. If the mapping is
   * merged, it also has the low-rank update.
   */
  apply(mapping: WeightMapping, key: string, base: StreamedTensor | undefined): StreamedTensor | undefined {
    let weight = this.#take(key, 'replacement') ?? base;
    if (weight === undefined) return undefined;
    const isHead = mapping.role === 'head' || mapping.role === 'newHead';
    if (!isHead && base !== undefined) weight = this.#resized(weight, base);
    const rows = this.#take(key, 'tokenRows');
    if (rows !== undefined) {
      this.#requireShape(rows, [this.#source.tokenIds.length, weight.shape[1]!]);
      weight = withRows(weight, this.#source.tokenIds, rows);
    }
    if (!mapping.isMerged) return weight;
    // Embeddings and GPT-2's Conv1D are stored as [inputs, outputs].
    const isInputsFirst = mapping.layout !== 'transposed' && !isOfRouter(mapping);
    const keys = isOfRouter(mapping) ? [key, ...mapping.otherKeys!.flat()] : [key];
    return this.#withUpdate(weight, keys, isInputsFirst) ?? weight;
  }

  /**
   * Throws ProgramError if the adapter has added rows to a table that stays frozen. PEFT saves a resized embedding, but
   * the export of a continued adapter has only what it trains.
   */
  requireTrainedRows({ role, isMerged }: WeightMapping, key: string, baseRows: number): void {
    const saved = this.#parts.get(`${key} replacement`);
    if (saved === undefined || role !== 'backbone' || isMerged) return;
    const trainedRows = new Set(this.#source.tokenIds.filter((id) => id >= baseRows));
    if (saved.shape[0]! - baseRows <= trainedRows.size) return;
    const problem = `the adapter has added rows to ${key}, which LoRA would neither train nor export`;
    throw modelError(this.#source.name, problem, 'remove lora to merge it and train all weights');
  }

  /** Throws ProgramError if the file lacks a module that the adapter's config selects. */
  requireModules({ adapted, saved }: NonNullable<PretrainedInfo['adapterModules']>): void {
    const keyOf = (module: string) => this.#savedKey(`${module}.weight`);
    const replaced = this.#parts.keys().filter((key) => key.endsWith(' replacement'));
    const savedModules = new Set(replaced.map((key) => moduleOf(key.replace(/ .*/, ''))));
    const matricesLacking = (module: string) =>
      ['A', 'B'].filter((part) => !this.#parts.has(`${keyOf(module)} ${part}`)).map((part) => `${module}.lora_${part}`);
    const lacking = [
      ...adapted.flatMap(matricesLacking),
      ...saved.filter((module) => !savedModules.has(moduleOf(keyOf(module)))),
    ];
    if (lacking.length > 0) throw this.#lacking(lacking);
  }

  /** Throws ProgramError if the model would start without some of the adapter's weights. */
  requireAllUsed(): void {
    // PEFT also saves its copies of a tied head.
    const isTiedCopy = (name: string) => /\.lm_head\.(token_adapter\.)?(base_layer\.)?weight$/.test(name);
    const unused = [...this.#unused].map(({ name }) => name).filter((name) => !isTiedCopy(name));
    if (unused.length === 0) return;
    const problem = `the adapter has weights that the model lacks: ${listNames(unused)}`;
    const isMergeable = this.#hasExpertModules && unused.every((name) => name.includes('.experts.'));
    const advice = isMergeable
      ? 'an adapter for each expert cannot be continued, so remove lora to merge it'
      : "merge it with PEFT's merge_and_unload, and use the result";
    throw modelError(this.#source.name, problem, advice);
  }

  #applyToEachExpert({ keys, otherKeys = [] }: WeightMapping, stack: StreamedTensor): StreamedTensor {
    const [experts, outputs, inputs] = stack.shape as [number, number, number];
    // The adapter may name an expert as the files of the base model do, or as transformers 5 would.
    const layouts = [keys, ...otherKeys].filter(([first]) => first!.includes('*'));
    const matricesPerExpert = layouts[0]!.length;
    const shape = [outputs / matricesPerExpert, inputs] as const;
    const matrices = Array.from({ length: experts * matricesPerExpert }, (_, at) => {
      const expert = String(Math.floor(at / matricesPerExpert));
      const names = layouts.map((layout) => layout[at % matricesPerExpert]!.replace('*', expert));
      const matrix = partOf(stack, at * shape[0] * shape[1], shape);
      const merged = this.#withUpdate(matrix, names, false);
      const targeted = merged ? [] : names.map(moduleOf).filter((module) => targetsModule(this.#source.lora, module));
      if (targeted.length > 0) throw this.#lacking(targeted.slice(0, 1));
      return merged ?? matrix;
    });
    return concatenated(stack.name, stack.shape, matrices);
  }

  /** Undefined unless the adapter has a low-rank update for one of `keys`, which are the names of one weight. */
  #withUpdate(weight: StreamedTensor, keys: readonly string[], isInputsFirst: boolean): StreamedTensor | undefined {
    const key = keys.find((each) => this.#parts.has(`${each} A`) && this.#parts.has(`${each} B`));
    if (key === undefined) return undefined;
    const a = this.#take(key, 'A')!;
    const b = this.#take(key, 'B')!;
    const { lora } = this.#source;
    const { parameter } = parseKey(a.name);
    const { rank, alpha } = sizeIn(lora, targetsParameter(lora, parameter) ? parameter : moduleOf(parameter));
    const [outputs, inputs] = isInputsFirst ? weight.shape.toReversed() : weight.shape;
    this.#requireShape(a, [rank, inputs!]);
    this.#requireShape(b, [outputs!, rank]);
    return isInputsFirst
      ? withLowRankUpdate(weight, transposed(a), transposed(b), alpha / rank)
      : withLowRankUpdate(weight, b, a, alpha / rank);
  }

  #lacking(names: readonly string[]): Error {
    const problem = `the adapter does not match its config: its weights lack ${listNames(names)}`;
    return modelError(this.#source.name, problem, 'download or save it again');
  }

  /** A saved embedding lacks the rows of tokens that were added since. */
  #resized(saved: StreamedTensor, base: StreamedTensor): StreamedTensor {
    const [savedRows = 0] = saved.shape;
    const [rows = 0] = base.shape;
    if (savedRows === rows) return saved;
    if (savedRows < rows) return withMeanRows(saved, rows);
    const problem = `${saved.name} has ${savedRows} rows, but the base model has ${rows}`;
    throw modelError(this.#source.name, problem, `if tokens were added, set config: { vocab_size: ${savedRows} }`);
  }

  /** Returns a tensor of the adapter, and marks it as used. */
  #take(key: string, part: Part): StreamedTensor | undefined {
    const tensor = this.#parts.get(`${key} ${part}`);
    if (tensor !== undefined) this.#unused.delete(tensor);
    return tensor;
  }

  /** The adapters of experts are named after their module, and not after their parameter. */
  #takeOfExperts(adapterKey: string): StreamedTensor | undefined {
    const { parameter, part } = parseKey(adapterKey);
    return this.#take(this.#savedKey(parameter), part);
  }

  #requireShape({ name, shape }: StreamedTensor, expected: readonly number[]): void {
    if (shape.join() === expected.join()) return;
    const shapes = `[${expected.join(', ')}] here, [${shape.join(', ')}] in the file`;
    throw modelError(this.#source.name, `the adapter does not match its config or base model: ${name} (${shapes})`);
  }
}
