import type { Machine } from '../machine.ts';
import type { Strategy } from '../strategy.ts';
import { type Candidate, isBetter, unmetConstraints } from './estimate.ts';
import { lastResortsOf, maxRoughExcess, roughlySmallest, withLastResorts } from './last-resorts.ts';
import { type EstimateStrategy, StrategySearch } from './search.ts';
import { dimensions, fastestStrategy, type SearchSpace, techniques } from './techniques.ts';

/*
 * Searches for the fastest plan that offloads. The share of offloaded layers is no move of its own: each candidate gets
 * the least share that fits, so its time shows what its activations cost in uploads.
 *
 * Every micro-batch uploads the weights again. With a large share, the search should therefore recompute before it
 * splits the batch, and with a small share the reverse. It follows both paths, and then improves the best candidate.
 */

const [{ name: share, implies }] = lastResortsOf('fitted') as [ReturnType<typeof lastResortsOf<'fitted'>>[number]];

/** Whether the search may choose how much a plan of this space offloads. */
export function canOffload(space: SearchSpace): boolean {
  return space[share].length > 1;
}

export class OffloadingSearch {
  /** The shares to choose from, in ascending order and without 0. */
  readonly #shares: readonly number[];
  readonly #space: SearchSpace;
  readonly #search: StrategySearch;
  readonly #machine: Machine;

  constructor(space: SearchSpace, estimate: EstimateStrategy, machine: Machine) {
    const implied = dimensions.flatMap((name) =>
      name in implies && space[name].length > 1 ? [[name, [implies[name]!]] as const] : [],
    );
    this.#shares = space[share].slice(1);
    this.#space = { ...space, ...Object.fromEntries(implied) };
    this.#search = new StrategySearch(this.#space, estimate, machine);
    this.#machine = machine;
  }

  /**
   * Returns the fastest candidate that fits the budget and the pod's memory. If there is none, returns the fastest one
   * that fits the budget, or else the one with the lowest peak.
   */
  async choose(budgetBytes: number): Promise<Candidate> {
    const machine = { ...this.#machine, deviceBytes: budgetBytes };
    const most = this.#shares.at(-1)!;
    const rough = await roughlySmallest(this.#search, this.#spaceWith(most), budgetBytes);
    const limitBytes = Math.max(budgetBytes, this.#machine.deviceBytes);
    if (rough.deviceBytes > maxRoughExcess * limitBytes) return rough;

    let best: Candidate | undefined;
    const consider = async ({ strategy }: { strategy: Strategy }) => {
      const candidate = await this.#fitted(strategy, budgetBytes);
      if (candidate !== undefined && (best === undefined || isBetter(candidate, best, machine))) best = candidate;
    };
    // A further step may trace the model again. It adds time, and at best offloads only what the weights require.
    const mayImprove = async (candidate: Candidate) => {
      await consider(candidate);
      const bestCase = await this.#withLeastShare(candidate.strategy, (each) => each.residentBytes <= budgetBytes);
      return isBetter({ ...bestCase!, deviceBytes: 0 }, best!, machine);
    };
    for (const value of [most, this.#shares[0]!]) {
      const start = fastestStrategy(this.#spaceWith(value));
      await consider((await this.#search.descend(budgetBytes, start, dimensions, mayImprove)).at(-1)!);
    }
    if (unmetConstraints(best!, machine).length > 0) {
      const value = (await this.#mostThatHostCovers(best!.strategy)) ?? most;
      const { residentBytes } = (await this.#search.estimate({ ...best!.strategy, [share]: value }))!;
      const mayFitHost = value < most && residentBytes <= budgetBytes;
      if (mayFitHost || best!.deviceBytes > budgetBytes)
        await consider(await withLastResorts(this.#search, this.#spaceWith(value), budgetBytes));
      await consider(rough);
    }
    // Times that differ by less than their resolution can form a cycle.
    const visited = new Set<Candidate>();
    while (best!.deviceBytes <= budgetBytes && !visited.has(best!)) {
      visited.add(best!);
      for (const strategy of this.#neighbours(best!.strategy)) await consider({ strategy });
    }
    return best!;
  }

  /** A candidate with few activations, and so with a small share. {@link choose} falls back on it. */
  async leanest(budgetBytes: number): Promise<Candidate | undefined> {
    const rough = await roughlySmallest(this.#search, this.#spaceWith(this.#shares.at(-1)!), budgetBytes);
    return await this.#fitted(rough.strategy, budgetBytes);
  }

  #spaceWith(value: number): SearchSpace {
    return { ...this.#space, [share]: [value] };
  }

  /** Gives a strategy the least share that fits, or else the largest. Undefined if the model cannot use it. */
  #fitted(strategy: Strategy, budgetBytes: number): Promise<Candidate | undefined> {
    return this.#withLeastShare(strategy, (candidate) => candidate.deviceBytes <= budgetBytes);
  }

  async #withLeastShare(strategy: Strategy, fits: (candidate: Candidate) => boolean): Promise<Candidate | undefined> {
    const least = await this.#firstShare(strategy, (candidate) => candidate !== undefined && fits(candidate));
    return await this.#search.estimate({ ...strategy, [share]: this.#shares[least] ?? this.#shares.at(-1)! });
  }

  async #mostThatHostCovers(strategy: Strategy): Promise<number | undefined> {
    const exceeds = (each: Candidate | undefined) => unmetConstraints(each!, this.#machine).includes('pinnedMemory');
    return this.#shares[(await this.#firstShare(strategy, exceeds)) - 1];
  }

  /** Bisects for the index of the least share with which `holds` is true, or else the number of shares. */
  async #firstShare(strategy: Strategy, holds: (candidate: Candidate | undefined) => boolean): Promise<number> {
    let low = 0;
    let high = this.#shares.length;
    while (low < high) {
      const middle = Math.floor((low + high) / 2);
      if (holds(await this.#search.estimate({ ...strategy, [share]: this.#shares[middle]! }))) high = middle;
      else low = middle + 1;
    }
    return low;
  }

  /** The strategies in which one field of the ordinary search has its next larger or smaller value. */
  #neighbours(strategy: Strategy): Strategy[] {
    return dimensions.flatMap((name) => {
      if (techniques[name].moves === undefined) return [];
      const values = this.#space[name].toSorted((a, b) => a - b);
      const next = [values.findLast((each) => each < strategy[name]), values.find((each) => each > strategy[name])];
      return next.flatMap((value) => (value === undefined ? [] : { ...strategy, [name]: value }));
    });
  }
}
