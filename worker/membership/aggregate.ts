import type { Measure } from './generated/control.ts';

/**
 * The mean loss over all ranks, from the losses that each rank reports. In a step all ranks have equally many samples,
 * so this is the mean over all samples, too.
 */
export class MeanLoss {
  /** For each rank, its losses by step. Steps that all ranks have reported are removed. */
  readonly #told: readonly Map<number, number>[];
  #mean: number | undefined;

  constructor(worldSize: number) {
    this.#told = Array.from({ length: worldSize }, () => new Map<number, number>());
  }

  /** Adds the losses of consecutive steps, the last of which is `step`. A rank reports each step once, in order. */
  add(rank: number, step: number, losses: readonly number[]): void {
    const first = step - losses.length + 1;
    losses.forEach((loss, at) => this.#told[rank]?.set(first + at, loss));
  }

  /** The mean in the newest step that all ranks have reported; undefined before there is one. */
  newest(): number | undefined {
    const common = Math.min(...this.#told.map((losses) => Math.max(-1, ...losses.keys())));
    const losses = this.#told.flatMap((own) => own.get(common) ?? []);
    if (losses.length < this.#told.length) return this.#mean;
    for (const own of this.#told) for (const step of own.keys()) if (step <= common) own.delete(step);
    this.#mean = losses.reduce((sum, loss) => sum + loss, 0) / losses.length;
    return this.#mean;
  }
}

/** The metrics of all samples, from what each rank has measured of its own. */
export function metricsOf(ranks: readonly (readonly Measure[])[]): Record<string, number> {
  const byName = Map.groupBy(ranks.flat(), ({ name }) => name);
  return Object.fromEntries(
    [...byName].map(([name, parts]) => {
      const total = (of: 'sum' | 'count') => parts.reduce((all, part) => all + part[of], 0);
      // As in Keras: precision is 0 where nothing was found.
      return [name, total('count') === 0 ? 0 : total('sum') / total('count')];
    }),
  );
}
