import { listNames } from '../model-files/initial-weights.ts';
import type { StreamedTensor } from '../model-files/source-tensor.ts';
import {
  roundedToNf4,
  transposed,
  withLowRankUpdate,
  withLowRankUpdates,
  withMeanRows,
  withRows,
} from '../model-files/weight-edits.ts';
import type { AdapterSource, WeightMapping } from '../program/pretrained.ts';
import { modelError } from './config.ts';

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

/** The weights of a PEFT adapter, by the key in the base model's files of the weight that they change. */
export class AdapterWeights {
  readonly #source: AdapterSource;
  readonly #savedKey: (name: string) => string;
  readonly #parts = new Map<string, StreamedTensor>();
  readonly #unused: Set<StreamedTensor>;

  /** @param savedKey converts the name of a parameter to its key in the base model's files */
  constructor(source: AdapterSource, tensors: readonly StreamedTensor[], savedKey: (name: string) => string) {
    this.#source = source;
    this.#savedKey = savedKey;
    this.#unused = new Set(tensors);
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
  applyToExperts({ isMerged, wasQuantized, adapterKeys = [] }: WeightMapping, stored: StreamedTensor): StreamedTensor {
    if (!isMerged) return stored;
    const stack = wasQuantized ? roundedToNf4(stored) : stored;
    if (adapterKeys.length === 0) return stack;
    const [a, b] = adapterKeys.map((key) => this.#takeOfExperts(key));
    if (a === undefined || b === undefined)
      throw modelError(
        this.#source.name,
        `the adapter does not match its config: it lacks ${adapterKeys.join(' or ')}`,
      );
    const { rank, alpha } = this.#source;
    const [experts, outputs, inputs] = stack.shape as [number, number, number];
    this.#requireShape(a, [experts * rank, inputs]);
    this.#requireShape(b, [outputs, rank * experts]);
    // PEFT stores A as [experts, rank, inputs] and B as [outputs, rank, experts], each flattened to a matrix.
    const stackOfA = { ...a, shape: [experts, rank, inputs] };
    const stackOfB = { ...transposed({ ...b, shape: [outputs * rank, experts] }), shape: [experts, outputs, rank] };
    return withLowRankUpdates(stack, stackOfB, stackOfA, alpha / rank);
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
    const hasLowRankUpdate = this.#parts.has(`${key} A`) && this.#parts.has(`${key} B`);
    if (!mapping.isMerged || !hasLowRankUpdate) return weight;

    // Embeddings and GPT-2's Conv1D are stored as [inputs, outputs].
    const isInputsFirst = mapping.layout !== 'transposed';
    const a = this.#take(key, 'A')!;
    const b = this.#take(key, 'B')!;
    const { rank, alpha } = this.#source;
    const [outputs, inputs] = isInputsFirst ? weight.shape.toReversed() : weight.shape;
    this.#requireShape(a, [rank, inputs!]);
    this.#requireShape(b, [outputs!, rank]);
    return isInputsFirst
      ? withLowRankUpdate(weight, transposed(a), transposed(b), alpha / rank)
      : withLowRankUpdate(weight, b, a, alpha / rank);
  }

  /** Throws ProgramError if the model would start without some of the adapter's weights. */
  requireAllUsed(): void {
    // PEFT also saves its copies of a tied head.
    const isTiedCopy = (name: string) => /\.lm_head\.(token_adapter\.)?(base_layer\.)?weight$/.test(name);
    const unused = [...this.#unused].map(({ name }) => name).filter((name) => !isTiedCopy(name));
    if (unused.length === 0) return;
    const problem = `the adapter has weights that the model lacks: ${listNames(unused)}`;
    throw modelError(this.#source.name, problem, "merge it with PEFT's merge_and_unload, and use the result");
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
