import { elementsOf } from '../../engine/tensor.ts';
import type { AdapterSource, PretrainedInfo, WeightMapping } from '../../program/pretrained.ts';
import { listNames } from '../files/initial-weights.ts';
import type { FileTensor, StreamedTensor } from '../files/source-tensor.ts';
import { concatenated, partOf, roundedToNf4, transposed, withLowRankUpdate, withRows } from '../files/weight-edits.ts';
import { architectures } from './architectures/architecture.ts';
import { isWithin, sizeIn, targetsModule, targetsParameter } from './architectures/lora-targets.ts';
import { multimodalModels, parameterOfSavedKey, textBackbone } from './multimodal.ts';
import { isCopied, isOfRouter, prefixOf } from './state-dict.ts';
import type { TensorTable, UntiedFate } from './tensor-table.ts';

/**
 * The kinds of tensor that an adapter can hold for one parameter of its base model.
 * - `original`: PEFT loads it into the parameter itself, which also changes any tied parameter.
 * - `saved`: the trained copy of a module in `modules_to_save`.
 * - `duplicate`: a second copy that PEFT writes for a saved embedding, and ignores when loading.
 */
type Part = 'A' | 'B' | 'tokenRows' | 'original' | 'saved' | 'duplicate';

const suffixes: readonly [RegExp, Part][] = [
  [/\.lora_(A\.weight|embedding_A)$/, 'A'],
  [/\.lora_(B\.weight|embedding_B)$/, 'B'],
  [/\.token_adapter\.trainable_tokens_delta$/, 'tokenRows'],
];

/** Matches the names of PEFT's wrapper modules in a key, such as `.base_layer` in `q_proj.base_layer.weight`. */
const wrappers = /\.(base_layer|token_adapter|original_module|modules_to_save)(?=\.)/g;

export const peftPrefix = 'base_model.model.';

/** Parses a key in an adapter's file. Returns which parameter of the base model it changes, and the kind of tensor. */
export function parseAdapterKey(key: string, modulesToSave: readonly string[] = []): { parameter: string; part: Part } {
  const name = key.startsWith(peftPrefix) ? key.slice(peftPrefix.length) : key;
  const [suffix, part] = suffixes.find(([pattern]) => pattern.test(name)) ?? [];
  if (suffix !== undefined) return { parameter: name.replace(suffix, '.weight'), part: part! };
  const parameter = name.replaceAll(wrappers, '');
  if (name.includes('.modules_to_save.')) return { parameter, part: 'duplicate' };
  return { parameter, part: parameter === name && isWithin(name, modulesToSave) ? 'saved' : 'original' };
}

export const moduleOfParameter = (parameter: string) => parameter.replace(/\.\w+$/, '');

/** Infers the vocabulary size from the shapes of an adapter's tensors. Undefined if no tensor reveals the size. */
export function vocabularyOf(tensors: readonly FileTensor[]): number | undefined {
  for (const { name, shape } of tensors) {
    const { parameter, part } = parseAdapterKey(name);
    const isHead = parameter === 'lm_head.weight';
    const isEmbedding = /(^|\.)(embed_tokens|wte|(word_)?embeddings)\.weight$/.test(parameter);
    if ((isHead || isEmbedding) && part === 'original') return shape[0];
    if (isHead && part === 'B') return shape[0];
    if (isEmbedding && part === 'A') return shape[1];
  }
  return undefined;
}

/**
 * Returns an adapter's name for the text model of a multimodal model, if that is not the current name. The name is
 * `model` if PEFT was given only the text model, and `language_model.model` before transformers 4.52.
 */
export function textBackboneOf(tensors: readonly FileTensor[]): string | undefined {
  const otherName = /^(model|language_model\.model)\.(layers|embed_tokens|norm)\./;
  return tensors.map(({ name }) => otherName.exec(parseAdapterKey(name).parameter)?.[1]).find(Boolean);
}

/** Strips `model.` and `vision_model.` from a module name, because only some versions of transformers include them. */
export const nameInEveryVersion = (name: string) => name.replace(/^model\./, '').replace('.vision_model.', '.');

type AdapterInfo = Pick<PretrainedInfo, 'config' | 'weights' | 'unusedModules' | 'adapterModules'>;

/**
 * The tensors of a PEFT adapter, indexed by the key of the base model weight that they change. The methods record in
 * the {@link TensorTable} how each tensor is used.
 */
export class AdapterWeights {
  readonly #source: AdapterSource;
  readonly #table: TensorTable;
  readonly #tensors: readonly FileTensor[];
  /** Converts the name of a parameter to its key in the base model's files. */
  readonly #savedKey: (parameter: string) => string;
  readonly #modules: ReadonlySet<string>;
  readonly #parts = new Map<string, FileTensor>();
  /** The keys of the weights that the adapter's config selects for low-rank matrices. Undefined if unknown. */
  readonly #adaptedKeys: ReadonlySet<string> | undefined;
  readonly #lacking: string[] = [];
  readonly #mismatches: string[] = [];
  /** Whether each expert has its own LoRA matrices, as in adapters saved with transformers 4. */
  readonly #hasExpertModules: boolean;

  constructor(source: AdapterSource, info: AdapterInfo, tensors: readonly FileTensor[], table: TensorTable) {
    this.#source = source;
    this.#table = table;
    this.#tensors = tensors;
    this.#savedKey = savedKeyOf(info);
    this.#modules = new Set(info.weights.map(({ name }) => name.split('/')[0]!));
    this.#hasExpertModules = tensors.some(({ name }) => /\.experts\.\d+\./.test(name));
    const { adapted = [], saved = [] } = info.adapterModules ?? {};
    const modulesToSave = [...source.lora.modulesToSave, ...saved];
    const adaptedModules = new Set(adapted);
    const withPrefix = prefixRestorer(info.weights);
    this.#adaptedKeys = info.adapterModules && new Set(adapted.map((module) => this.#savedKey(`${module}.weight`)));
    for (const tensor of tensors) {
      const { parameter: written, part } = parseAdapterKey(tensor.name, modulesToSave);
      const parameter = withPrefix(written);
      // If a module has LoRA matrices, PEFT loads the module's weight only from a key that contains `base_layer`. So
      // ignore a weight that is stored under the plain parameter name.
      if (tensor.name.endsWith(written) && adaptedModules.has(moduleOfParameter(parameter))) continue;
      const key = this.#savedKey(parameter);
      if (part === 'duplicate') table.assign(tensor, 'replaced');
      else this.#parts.set(`${isCopied(info, key) ? nameInEveryVersion(key) : key} ${part}`, tensor);
    }
    this.#requireModules(adapted, saved);
    this.#requireTokenRows();
  }

  /** Returns the adapter's matrix A or B as the initial value of a LoRA weight, to continue training the adapter. */
  matrix({ adapts, keys, layout }: WeightMapping): FileTensor | undefined {
    if (layout !== 'transposed') return this.#takeOfExperts(keys[0]!);
    return this.#take(adapts!, parseAdapterKey(keys[0]!).part);
  }

  /**
   * The tensor that takes the place of the base model's tensor `key`, if the adapter has one.
   * @param tiedKeys all keys of that tensor in the base model
   */
  replacement(key: string, tiedKeys: readonly string[], fate: UntiedFate = 'loaded'): FileTensor | undefined {
    const original = this.#table.tie(tiedKeys.map((each) => this.#parts.get(`${each} original`)));
    const saved = this.#take(key, 'saved', fate);
    this.#table.assign(original, saved === undefined ? fate : 'replaced');
    return saved ?? original;
  }

  /** If the adapter trained the rows of individual tokens, writes those rows into the embedding or output head. */
  withTokenRows(key: string, table: StreamedTensor): StreamedTensor {
    const rows = this.#take(key, 'tokenRows');
    const { embedding, head } = this.#source.tokenIds;
    const ids = /\blm_head\./.test(key) ? head : embedding;
    if (rows === undefined || !this.#hasShape(rows, [ids.length, table.shape[1]!])) return table;
    return withRows(table, ids, rows);
  }

  /** Adds the adapter's low-rank update, if there is one, to the state dict entry `key`. */
  merged(mapping: WeightMapping, key: string, entry: StreamedTensor): StreamedTensor {
    // Embeddings and GPT-2's Conv1D are stored as [inputs, outputs].
    const isInputsFirst = mapping.layout !== 'transposed' && !isOfRouter(mapping);
    const keys = isOfRouter(mapping) ? [key, ...mapping.otherKeys!.flat()] : [key];
    // PEFT ignores matrices that the config does not select. Leave those without a fate, so that they are refused.
    const isIgnored = !isOfRouter(mapping) && this.#parts.has(`${key} A`) && !this.#isSelected(key);
    return isIgnored ? entry : (this.#withUpdate(entry, keys, isInputsFirst) ?? entry);
  }

  /** Like {@link merged}, for a stack of experts, `[experts, outputs, inputs]`. */
  mergedExperts(mapping: WeightMapping, stored: StreamedTensor): StreamedTensor {
    const { wasQuantized, updateKeys } = mapping;
    const stack = wasQuantized ? roundedToNf4(stored) : stored;
    if (this.#hasExpertModules && mapping.otherKeys !== undefined) return this.#mergedByExpert(mapping, stack);
    if (updateKeys === undefined) return stack;
    const [a, b] = updateKeys.map((key) => this.#takeOfExperts(key));
    if (a === undefined || b === undefined) {
      this.#lacking.push(...updateKeys);
      return stack;
    }
    const module = moduleOfParameter(parseAdapterKey(a.name).parameter).replace(/\.base_layer$/, '');
    const projection = mapping.name.replace(/.*\/(\w+)_kernel/, '$1_proj');
    const { rank, alpha } = sizeIn(this.#source.lora, `${module}.${projection}`);
    const [experts, outputs, inputs] = stack.shape as [number, number, number];
    if (!this.#hasShape(a, [experts * rank, inputs]) || !this.#hasShape(b, [outputs, rank * experts])) return stack;
    // PEFT stores A as [experts, rank, inputs] and B as [outputs, rank, experts], each flattened to a matrix.
    const stackOfA = { ...a, shape: [experts, rank, inputs] };
    const stackOfB = { ...transposed({ ...b, shape: [outputs * rank, experts] }), shape: [experts, outputs, rank] };
    return withLowRankUpdate(stack, stackOfB, stackOfA, alpha / rank);
  }

  /**
   * Merges the adapter into a base model tensor that training never uses, such as a vision weight. An export copies
   * such tensors from the base model's files. If the adapter does not change the tensor, returns `stored`.
   */
  mergedCopy(stored: FileTensor): StreamedTensor {
    const key = nameInEveryVersion(this.#savedKey(stored.name));
    const replacement = this.replacement(key, [key], 'copied');
    const weight = replacement && this.#hasShape(replacement, stored.shape) ? replacement : stored;
    const isEmbedding = this.#parts.get(`${key} A`)?.name.endsWith('embedding_A') === true;
    const updated = this.#withUpdate(asMatrix(weight), [key], isEmbedding, 'copied');
    if (updated === undefined && weight === stored) return stored;
    return { name: stored.name, shape: stored.shape, chunks: (updated ?? weight).chunks };
  }

  /**
   * If the output head is tied to the embedding, PEFT saves the same tensors for both modules. This method marks the
   * head's tensors as tied, so that they are not reported as unused.
   */
  tieHead(embeddingKey: string, headKey: string): void {
    for (const part of ['saved', 'tokenRows'] as const) {
      const copy = this.#parts.get(`${headKey} ${part}`);
      const original = this.#parts.get(`${embeddingKey} ${part}`);
      if (copy === undefined || original === undefined || this.#table.fateOf(copy) !== undefined) continue;
      this.#table.tie([original, copy]);
    }
  }

  /** Leaves out the adapter's tensors for a head that the model lacks. Call it after all weights are matched. */
  skip(isOfOtherHead: (parameter: string) => boolean): void {
    for (const tensor of this.#tensors) {
      const { parameter } = parseAdapterKey(tensor.name);
      const isOfOwnModule = this.#modules.has(moduleOfParameter(parameter));
      const isUnused = this.#table.fateOf(tensor) === undefined;
      if (isUnused && !isOfOwnModule && isOfOtherHead(parameter)) this.#table.assign(tensor, 'replaced');
    }
  }

  /** Lists the mismatches between the adapter and the model, with advice. Call it after all weights are matched. */
  problems(): string[] {
    const problems: string[] = [];
    if (this.#lacking.length > 0) {
      const lacking = listNames(this.#lacking);
      problems.push(`the adapter does not match its config: its weights lack ${lacking}; download or save it again`);
    }
    if (this.#mismatches.length > 0)
      problems.push(`the adapter does not match its config or base model: ${listNames(this.#mismatches)}`);
    const unknown = this.#tensors.filter((each) => this.#table.fateOf(each) === undefined).map(({ name }) => name);
    if (problems.length > 0 || unknown.length === 0) return problems;
    const isMergeable = this.#hasExpertModules && unknown.every((name) => name.includes('.experts.'));
    const advice = isMergeable
      ? 'an adapter for each expert cannot be continued, so remove lora to merge it'
      : "check that adapter_config.json selects them; otherwise merge it with PEFT's merge_and_unload";
    return [`the adapter has weights that cannot be applied to the model: ${listNames(unknown)}; ${advice}`];
  }

  /** Records a problem for each module that the adapter's config selects but its weights file lacks. */
  #requireModules(adapted: readonly string[], saved: readonly string[]): void {
    const keyOf = (module: string) => this.#savedKey(`${module}.weight`);
    for (const module of adapted) {
      const absent = ['A', 'B'].filter((part) => !this.#parts.has(`${keyOf(module)} ${part}`));
      this.#lacking.push(...absent.map((part) => `${module}.lora_${part}`));
    }
    const savedKeys = this.#parts.keys().filter((key) => key.endsWith(' saved'));
    const savedModules = new Set(savedKeys.map((key) => moduleOfParameter(key.replace(/ .*/, ''))));
    this.#lacking.push(...saved.filter((module) => !savedModules.has(moduleOfParameter(keyOf(module)))));
  }

  /** Whether the adapter's config selects the weight `key` for low-rank matrices. */
  #isSelected(key: string): boolean {
    if (this.#adaptedKeys === undefined || this.#adaptedKeys.has(key)) return true;
    // Some weights can be merged although Hayate never adapts them, such as a pooler or position embeddings.
    const { lora } = this.#source;
    const parameter = parameterOfSavedKey(key);
    return targetsParameter(lora, parameter) || targetsModule(lora, moduleOfParameter(parameter));
  }

  /** Records a problem if the config lists trainable tokens, but the weights file lacks their rows. */
  #requireTokenRows(): void {
    const { embedding, head } = this.#source.tokenIds;
    const tables = [...this.#parts.keys()].filter((key) => key.endsWith(' tokenRows'));
    const isOfHead = (key: string) => /\blm_head\./.test(key);
    const lacksEmbedding = embedding.length > 0 && tables.every(isOfHead);
    // A tied head may share the rows of the embedding, and then has no tensor of its own.
    const lacksHead = head.length > 0 && head.join() !== embedding.join() && !tables.some(isOfHead);
    if (lacksEmbedding || lacksHead) this.#lacking.push('the rows of trainable_token_indices');
  }

  #mergedByExpert({ keys, otherKeys = [] }: WeightMapping, stack: StreamedTensor): StreamedTensor {
    const [experts, outputs, inputs] = stack.shape as [number, number, number];
    // The adapter may name an expert as the base model's files do, or as transformers 5 does. Try both names.
    const layouts = [keys, ...otherKeys].filter(([first]) => first!.includes('*'));
    const matricesPerExpert = layouts[0]!.length;
    const shape = [outputs / matricesPerExpert, inputs] as const;
    const matrices = Array.from({ length: experts * matricesPerExpert }, (_, at) => {
      const expert = String(Math.floor(at / matricesPerExpert));
      const names = layouts.map((layout) => layout[at % matricesPerExpert]!.replace('*', expert));
      const matrix = partOf(stack, at * shape[0] * shape[1], shape);
      const merged = this.#withUpdate(matrix, names, false);
      if (merged !== undefined) return merged;
      const targeted = names.map(moduleOfParameter).find((module) => targetsModule(this.#source.lora, module));
      if (targeted !== undefined) this.#lacking.push(targeted);
      return matrix;
    });
    return concatenated(stack.name, stack.shape, matrices);
  }

  /** Adds the LoRA update to a weight whose possible names are `keys`. Undefined if the adapter has no update. */
  #withUpdate(
    weight: StreamedTensor,
    keys: readonly string[],
    isInputsFirst: boolean,
    fate: UntiedFate = 'loaded',
  ): StreamedTensor | undefined {
    const key = keys.find((each) => this.#parts.has(`${each} A`) && this.#parts.has(`${each} B`));
    if (key === undefined) return undefined;
    const a = asMatrix(this.#take(key, 'A', fate)!);
    const b = asMatrix(this.#take(key, 'B', fate)!);
    const { lora } = this.#source;
    const { parameter } = parseAdapterKey(a.name);
    const { rank, alpha } = sizeIn(lora, targetsParameter(lora, parameter) ? parameter : moduleOfParameter(parameter));
    const [outputs, inputs] = isInputsFirst ? weight.shape.toReversed() : weight.shape;
    const isMatrix = this.#hasShape(weight, weight.shape.slice(0, 2));
    if (!isMatrix || !this.#hasShape(a, [rank, inputs!]) || !this.#hasShape(b, [outputs!, rank])) return weight;
    return isInputsFirst
      ? withLowRankUpdate(weight, transposed(a), transposed(b), alpha / rank)
      : withLowRankUpdate(weight, b, a, alpha / rank);
  }

  #take(key: string, part: Part, fate: UntiedFate = 'loaded'): FileTensor | undefined {
    const tensor = this.#parts.get(`${key} ${part}`);
    this.#table.assign(tensor, fate);
    return tensor;
  }

  /** Looks up a LoRA matrix for stacked experts. Its PEFT key has the module name, but not the parameter name. */
  #takeOfExperts(adapterKey: string): FileTensor | undefined {
    const { parameter, part } = parseAdapterKey(adapterKey);
    return this.#take(this.#savedKey(parameter), part);
  }

  #hasShape({ name, shape }: StreamedTensor, expected: readonly number[]): boolean {
    if (shape.join() === expected.join()) return true;
    this.#mismatches.push(`${name} ([${expected.join(', ')}] here, [${shape.join(', ')}] in the file)`);
    return false;
  }
}

/** Returns a function that adds the backbone's name, such as `bert.`, to the parameters of an `AutoModel`'s adapter. */
function prefixRestorer(weights: readonly WeightMapping[]): (parameter: string) => string {
  const prefix = prefixOf(weights[0]?.name ?? '');
  const inBackbone = weights.filter(({ name }) => name.startsWith(prefix));
  const children = new Set(inBackbone.map(({ name }) => name.slice(prefix.length).split(/[./]/)[0]));
  return (parameter) => {
    // Before transformers 4.52, the text model of a multimodal model was `language_model`, with a head of its own.
    const isHeadless = children.has(parameter.split('.')[0]) && parameterOfSavedKey(parameter) === parameter;
    return isHeadless ? prefix + parameter : parameter;
  };
}

function savedKeyOf({ config }: AdapterInfo): (parameter: string) => string {
  const multimodal = multimodalModels.get(config['model_type']);
  if (multimodal === undefined) return architectures.get(config['model_type'])?.savedKey ?? String;
  // If the adapter was trained on the text model alone, its keys lack the multimodal model's prefix. Add that prefix.
  return (name) => multimodal.savedKey(name.replace(/^model\.(?=layers|embed_tokens|norm)/, `${textBackbone}.`));
}

/** LoRA treats the kernel of a convolution as the matrix `[outputs, inputs × window]`. */
function asMatrix(tensor: StreamedTensor): StreamedTensor {
  const [rows = 1, ...others] = tensor.shape;
  return { ...tensor, shape: [rows, elementsOf(others)] };
}
