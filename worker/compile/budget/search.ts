import type { Machine } from '../machine.ts';
import { addedSeconds, type Candidate, type Estimate, isBetter } from './estimate.ts';
import type { Strategy } from './strategy.ts';

/**
 * The values to try for each field of a `Strategy`, starting with the fastest. `forwardSegments` may end with counts
 * below its first value: fewer segments can save memory, since activations are kept at each segment boundary.
 */
export type SearchSpace = { readonly [K in keyof Strategy]: readonly Strategy[K][] };

/** Estimates a strategy. Resolves to undefined if the model cannot use it, which never happens for the fastest. */
export type EstimateStrategy = (strategy: Strategy) => Promise<Estimate | undefined>;

type Dimension = Exclude<keyof Strategy, 'sharding'>;

/** A move must lower the peak by this fraction. A smaller saving is within the error of the estimates. */
const minSaving = 0.005;
/** How many values a move tries. The first may add memory, say for an accumulator, and only the second save any. */
const lookahead = 2;
/** The fewest segments if activations are recomputed or weights gathered twice. Small models default to fewer. */
const minRecomputedSegments = 4;
/** The number of fractional steps that the search tries between two recomputation levels. */
const stepsPerLevel = 8;

/**
 * Searches for the fastest strategy within a memory budget. It starts from the fastest strategy, and repeatedly makes
 * the change (a move) that saves the most bytes per added second. The sequence of moves does not depend on the budget,
 * so any budget above the sequence's lowest peak is met. The search is deterministic.
 */
export class StrategySearch {
  readonly #space: SearchSpace;
  readonly #dimensions: readonly Dimension[];
  readonly #estimator: EstimateStrategy;
  readonly #machine: Machine;
  readonly #estimates = new Map<string, Candidate | undefined>();

  constructor(space: SearchSpace, estimator: EstimateStrategy, machine: Machine) {
    this.#space = space;
    this.#dimensions = Object.keys(space).filter((name) => name !== 'sharding') as Dimension[];
    this.#estimator = estimator;
    this.#machine = machine;
  }

  /** Makes moves until a candidate fits or no move saves memory. Returns all candidates on the way, fastest first. */
  async descend(budgetBytes: number): Promise<Candidate[]> {
    const path = [(await this.estimate(fastestStrategy(this.#space))) as Candidate];
    for (const current of path) {
      if (current.deviceBytes <= budgetBytes) break;
      const price = (next: Candidate) => addedSeconds(current, next) / (current.deviceBytes - next.deviceBytes);
      path.push(...(await this.#moves(current)).sort((a, b) => price(a) - price(b)).slice(0, 1));
    }
    return path;
  }

  /** The fastest candidate found that fits, or the smallest if none does. */
  async choose(budgetBytes: number): Promise<Candidate> {
    const path = await this.descend(budgetBytes);
    const previous = path.at(-2);
    const last = path.at(-1)!;
    if (previous === undefined || last.deviceBytes > budgetBytes) return last;
    const machine = { ...this.#machine, deviceBytes: budgetBytes };
    let best = last;
    const consider = async (strategy: Strategy) => {
      const candidate = await this.estimate(strategy);
      if (candidate === undefined || candidate.deviceBytes > budgetBytes) return false;
      if (isBetter(candidate, best, machine)) best = candidate;
      return true;
    };
    // Refine the result: the last move may save more than necessary, or make earlier moves unnecessary.
    for (const { strategy, deviceBytes } of await this.#moves(previous)) {
      let low = 0;
      let high = deviceBytes > budgetBytes ? 0 : stepsPerLevel * strategy.recomputation;
      await consider(strategy);
      while (low < high) {
        const middle = Math.floor((low + high) / 2);
        if (await consider({ ...strategy, recomputation: middle / stepsPerLevel })) high = middle;
        else low = middle + 1;
      }
    }
    for (const dimension of this.#dimensions) {
      for (const value of this.#fasterValues(best.strategy, dimension)) {
        if (!(await consider({ ...best.strategy, [dimension]: value }))) break;
      }
    }
    return best;
  }

  /** The possible moves from `current`: for each field of the strategy, the smallest change that saves memory. */
  async #moves(current: Candidate): Promise<Candidate[]> {
    const moves: (Candidate | undefined)[] = [];
    for (const dimension of this.#dimensions) {
      const larger = this.#valuesFrom(current.strategy, dimension, 1);
      moves.push(
        await this.#move(current, dimension, dimension === 'recomputation' ? larger : larger.slice(0, lookahead)),
      );
    }
    const [fewerSegments = Infinity] = this.#valuesFrom(current.strategy, 'forwardSegments', -1);
    if (current.strategy.recomputation > 0 && fewerSegments < this.#space.forwardSegments[0]!)
      moves.push(await this.#move(current, 'forwardSegments', [fewerSegments]));
    return moves.filter((move) => move !== undefined);
  }

  async #move(current: Candidate, dimension: Dimension, values: readonly number[]): Promise<Candidate | undefined> {
    const { strategy, deviceBytes } = current;
    for (const value of values) {
      const candidate = await this.estimate(this.#withCuts({ ...strategy, [dimension]: value }));
      if (candidate === undefined || candidate.deviceBytes <= (1 - minSaving) * deviceBytes) return candidate;
      // If chunking changes nothing, the peak is not in the loss, and more chunks cannot help.
      if (dimension === 'lossChunks' && candidate.deviceBytes === deviceBytes) break;
    }
    return undefined;
  }

  /** The values of a dimension that are above (1) or below (−1) the strategy's, nearest first. */
  #valuesFrom(strategy: Strategy, dimension: Dimension, direction: 1 | -1): number[] {
    const beyond = this.#space[dimension].filter((value) => Math.sign(value - strategy[dimension]) === direction);
    return beyond.sort((a, b) => direction * (a - b));
  }

  /** The values of a dimension from the strategy's back to the fastest, nearest first. */
  #fasterValues(strategy: Strategy, dimension: Dimension): number[] {
    const fastest = this.#space[dimension][0]!;
    const direction = fastest < strategy[dimension] ? -1 : 1;
    return this.#valuesFrom(strategy, dimension, direction).filter((value) => direction * (fastest - value) >= 0);
  }

  #withCuts(strategy: Strategy): Strategy {
    if (strategy.recomputation === 0 && strategy.regathered === 0) return strategy;
    if (strategy.forwardSegments >= minRecomputedSegments) return strategy;
    const enough = this.#space.forwardSegments.find((count) => count >= minRecomputedSegments) ?? 1;
    return { ...strategy, forwardSegments: Math.max(strategy.forwardSegments, enough) };
  }

  async estimate(strategy: Strategy): Promise<Candidate | undefined> {
    const key = JSON.stringify(strategy);
    if (!this.#estimates.has(key)) {
      const estimate = await this.#estimator(strategy);
      this.#estimates.set(key, estimate && { ...estimate, strategy });
    }
    return this.#estimates.get(key);
  }
}

export function fastestStrategy(space: SearchSpace): Strategy {
  return Object.fromEntries(Object.entries(space).map(([name, [first]]) => [name, first])) as unknown as Strategy;
}
