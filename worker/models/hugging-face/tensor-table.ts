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

/** The fate of each tensor in the files. A model is loaded only if no tensor is left without a fate. */
export class TensorTable {
  readonly #fates: Map<FileTensor, Fate | undefined>;
  readonly #originals = new Map<FileTensor, FileTensor>();

  constructor(tensors: readonly FileTensor[]) {
    this.#fates = new Map(tensors.map((tensor) => [tensor, undefined]));
  }

  fateOf(tensor: FileTensor): Fate | undefined {
    return this.#fates.get(tensor);
  }

  /** A tensor stays `loaded` if any weight starts from it. For example, a tied embedding also provides the head. */
  assign(tensor: FileTensor | undefined, fate: Fate): void {
    if (tensor !== undefined && this.#fates.get(tensor) !== 'loaded') this.#fates.set(tensor, fate);
  }

  /** Returns the first of the tensors that exist, and ties the others to it. */
  tie(names: readonly (FileTensor | undefined)[]): FileTensor | undefined {
    const [original, ...copies] = new Set(names.filter((tensor) => tensor !== undefined));
    for (const copy of copies) {
      this.assign(copy, 'tied');
      this.#originals.set(copy, original!);
    }
    return original;
  }

  /** In the order of the files. With undefined, returns the tensors that have no fate. */
  withFate(fate: Fate | undefined): FileTensor[] {
    return [...this.#fates].flatMap(([tensor, own]) => (own === fate ? [tensor] : []));
  }

  /** The tensors that must be equal, because the model uses one in place of the other. */
  get tiedPairs(): { original: FileTensor; copy: FileTensor }[] {
    const pairs = Array.from(this.#originals, ([copy, original]) => ({ original, copy }));
    return pairs.filter(({ original }) => this.fateOf(original) === 'loaded');
  }
}
