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

/**
 * A sharded job has no in-memory snapshots, so a sharded plan counts as faster only above a gain of 10 %. The host
 * needs about half a millisecond to launch its additional collectives.
 */
export function comparableTime(sharding: Strategy['sharding'], seconds: number): number {
  return sharding === 'None' ? seconds : 1.1 * (seconds + 0.5e-3);
}

/** Searches the strategies of each sharding on its own, since each has another best way to save the remaining bytes. */
export class ShardingSearch {
  readonly #options: readonly (ShardingOption & { search: StrategySearch })[];

  /** @param options from the least sharding to the most */
  constructor(options: readonly ShardingOption[], estimator: Estimator) {
    this.#options = options.map((option) => ({ ...option, search: new StrategySearch(option.space, estimator) }));
  }

  /** The candidate of the lowest {@link comparableTime} found that fits, or the smallest if none does. */
  async choose(budgetBytes: number): Promise<Candidate> {
    const timeOf = ({ strategy, time }: Candidate) => comparableTime(strategy.sharding, time);
    let best: Candidate | undefined;
    for (const { search, stateBytes, isLastResort } of this.#options) {
      if (stateBytes > budgetBytes || (best !== undefined && isLastResort)) continue;
      const fastest = await search.choose(Infinity);
      if (best === undefined || timeOf(fastest) < timeOf(best)) {
        const candidate = await search.choose(budgetBytes);
        if (candidate.peakBytes <= budgetBytes && (best === undefined || timeOf(candidate) < timeOf(best)))
          best = candidate;
      }
      // Sharding more only adds all-gathers.
      if (fastest.strategy.sharding !== 'None' && fastest.peakBytes <= budgetBytes) break;
    }
    return best ?? (await this.smallest());
  }

  /** The best candidate that shards if `chosen` does not, and the reverse. Undefined if it does not fit. */
  async rivalOf({ sharding }: Strategy, budgetBytes: number): Promise<Candidate | undefined> {
    const other = this.#options.find(({ space }) => space.sharding.includes('None') !== (sharding === 'None'));
    if (other === undefined || other.stateBytes > budgetBytes) return undefined;
    const candidate = await other.search.choose(budgetBytes);
    return candidate.peakBytes <= budgetBytes ? candidate : undefined;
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
