import type { FileTensor } from '../files/source-tensor.ts';

/**
 * How a tensor in the files of a model or an adapter is used:
 *
 * - `loaded`: it initializes a weight of the model.
 * - `tied`: it duplicates another tensor. For example, an output head may duplicate the embedding.
 * - `copied`: training does not use it, but it is copied into the exported model. An example is a vision tower.
 * - `dequantized`: it holds the codes or scales of a quantized tensor. The dequantized tensor has its own fate.
 * - `buffer`: it is an activation scale, or a constant that transformers computes instead of loading.
 * - `replaced`: another tensor is used instead, as in transformers and PEFT. The replacement comes from a later shard
 *   or from the adapter, or is a new head.
 */
export type Fate = 'loaded' | 'tied' | 'copied' | 'dequantized' | 'buffer' | 'replaced';
export type UntiedFate = Exclude<Fate, 'tied'>;

/** Records how each tensor in a model's files is used. The model is loaded only if every tensor is accounted for. */
export class TensorTable {
  readonly #fates: Map<FileTensor, Fate | undefined>;
  readonly #originals = new Map<FileTensor, FileTensor>();

  constructor(tensors: readonly FileTensor[]) {
    this.#fates = new Map(tensors.map((tensor) => [tensor, undefined]));
  }

  fateOf(tensor: FileTensor): Fate | undefined {
    return this.#fates.get(tensor);
  }

  /**
   * Records how a tensor is used. A `loaded` tensor stays `loaded`, even if it also serves as a tied output head. Only
   * {@link tie} can mark a tensor as `tied`, so every tied tensor has an original that its values are compared with.
   */
  assign(tensor: FileTensor | undefined, fate: UntiedFate): void {
    this.#record(tensor, fate);
  }

  #record(tensor: FileTensor | undefined, fate: Fate): void {
    if (tensor !== undefined && this.#fates.get(tensor) !== 'loaded') this.#fates.set(tensor, fate);
  }

  /** Returns the first defined tensor in `names`. Marks the other tensors in `names` as its tied copies. */
  tie(names: readonly (FileTensor | undefined)[]): FileTensor | undefined {
    const [original, ...copies] = new Set(names.filter((tensor) => tensor !== undefined));
    for (const copy of copies) {
      this.#record(copy, 'tied');
      this.#originals.set(copy, original!);
    }
    return original;
  }

  /** Lists the tensors that have `fate`, in file order. Pass undefined to list the tensors that are unaccounted for. */
  withFate(fate: Fate | undefined): FileTensor[] {
    return [...this.#fates].flatMap(([tensor, own]) => (own === fate ? [tensor] : []));
  }

  /** Pairs of tensors that must have equal values, because the model uses `original` in place of `copy`. */
  get tiedPairs(): { original: FileTensor; copy: FileTensor }[] {
    const pairs = Array.from(this.#originals, ([copy, original]) => ({ original, copy }));
    return pairs.filter(({ original }) => this.fateOf(original) === 'loaded');
  }
}
