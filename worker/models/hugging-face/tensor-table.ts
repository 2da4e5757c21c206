import type { FileTensor } from '../files/source-tensor.ts';

/**
 * What becomes of a tensor in the files of a model or an adapter:
 *
 * - `loaded`: a weight of the model starts from it.
 * - `tied`: it repeats another tensor, as a stored output head repeats the embedding.
 * - `copied`: training does not use it, and the export has it. An example is a vision tower.
 * - `dequantized`: it has the codes or the scales of a quantized tensor, which takes its place and has its own fate.
 * - `buffer`: it is a constant that transformers computes instead of loading it, or the scale of an activation.
 * - `replaced`: transformers or PEFT also uses another tensor in its place: that of a later shard, one that the adapter
 *   has saved, or a new head.
 */
export type Fate = 'loaded' | 'tied' | 'copied' | 'dequantized' | 'buffer' | 'replaced';

/** Records how each tensor in the files is used. A model is loaded only if every tensor is accounted for. */
export class TensorTable {
  readonly #fates: Map<FileTensor, Fate | undefined>;
  readonly #originals = new Map<FileTensor, FileTensor>();

  constructor(tensors: readonly FileTensor[]) {
    this.#fates = new Map(tensors.map((tensor) => [tensor, undefined]));
  }

  fateOf(tensor: FileTensor): Fate | undefined {
    return this.#fates.get(tensor);
  }

  /** Records a tensor's use. `loaded` is never overwritten, for example when an embedding also provides a tied head. */
  assign(tensor: FileTensor | undefined, fate: Fate): void {
    if (tensor !== undefined && this.#fates.get(tensor) !== 'loaded') this.#fates.set(tensor, fate);
  }

  /** Returns the first tensor that is defined, and marks the remaining tensors as tied to it. */
  tie(names: readonly (FileTensor | undefined)[]): FileTensor | undefined {
    const [original, ...copies] = new Set(names.filter((tensor) => tensor !== undefined));
    for (const copy of copies) {
      this.assign(copy, 'tied');
      this.#originals.set(copy, original!);
    }
    return original;
  }

  /** The tensors with this use, in file order. With undefined, returns the tensors that are unaccounted for. */
  withFate(fate: Fate | undefined): FileTensor[] {
    return [...this.#fates].flatMap(([tensor, own]) => (own === fate ? [tensor] : []));
  }

  /** The tensors that must be equal, because the model uses one in place of the other. */
  get tiedPairs(): { original: FileTensor; copy: FileTensor }[] {
    const pairs = Array.from(this.#originals, ([copy, original]) => ({ original, copy }));
    return pairs.filter(({ original }) => this.fateOf(original) === 'loaded');
  }
}
