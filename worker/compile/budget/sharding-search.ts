import { type Estimator, type SearchSpace, StrategySearch } from './search.ts';
import type { Candidate, Strategy } from './strategy.ts';

/** One value of `memory.sharding` that the planner may choose. */
export interface ShardingOption {
  space: SearchSpace;
  /** Of a rank's weights and optimizer state. No plan needs less. */
  stateBytes: number;
  /** Chosen only if no other option fits. */
  isLastResort: boolean;
}

/** Searches the strategies of each sharding on its own, since each has another best way to save the remaining bytes. */
export class ShardingSearch {
  readonly #options: readonly (ShardingOption & { search: StrategySearch })[];

  /** @param options from the least sharding to the most */
  constructor(options: readonly ShardingOption[], estimator: Estimator) {
    this.#options = options.map((option) => ({ ...option, search: new StrategySearch(option.space, estimator) }));
  }

  /** The fastest candidate found that fits, or the smallest if none does. */
  async choose(budgetBytes: number): Promise<Candidate> {
    let best: Candidate | undefined;
    for (const { search, stateBytes, isLastResort } of this.#options) {
      if (stateBytes > budgetBytes) continue;
      if (best !== undefined && (isLastResort || budgetBytes === Infinity)) break;
      if (best !== undefined && best.time <= (await search.choose(Infinity)).time) continue;
      const candidate = await search.choose(budgetBytes);
      if (candidate.peakBytes <= budgetBytes && candidate.time < (best?.time ?? Infinity)) best = candidate;
    }
    return best ?? (await this.smallest());
  }

  async smallest(): Promise<Candidate> {
    let smallest: Candidate | undefined;
    for (const { search, stateBytes } of this.#options.toReversed()) {
      if (smallest !== undefined && stateBytes >= smallest.peakBytes) continue;
      const candidate = await search.choose(0);
      if (candidate.peakBytes <= (smallest?.peakBytes ?? Infinity)) smallest = candidate;
    }
    return smallest!;
  }

  /** The candidates that no faster one undercuts, from the fastest to the smallest. */
  async tradeOffs(budgetBytes: number): Promise<Candidate[]> {
    const all = [await this.choose(Infinity), await this.smallest()];
    for (const { search, stateBytes } of this.#options) {
      if (stateBytes <= budgetBytes) all.push(...(await search.descend(0)));
    }
    const front: Candidate[] = [];
    for (const candidate of all.toSorted((a, b) => a.time - b.time)) {
      if (candidate.peakBytes < (front.at(-1)?.peakBytes ?? Infinity)) front.push(candidate);
    }
    return front;
  }

  estimate(strategy: Strategy): Promise<Candidate | undefined> {
    return this.#options.find(({ space }) => space.sharding.includes(strategy.sharding))!.search.estimate(strategy);
  }
}
