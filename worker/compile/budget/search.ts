import type { Machine } from '../machine.ts';
import { addedSeconds, type Candidate, type Estimate, isBetter } from './estimate.ts';
import type { Strategy } from './strategy.ts';

/**
 * The values to try for each field of a `Strategy`. Each list starts with its fastest value, and larger values usually
 * save memory. For `forwardSegments`, a smaller value can save memory too, since each segment boundary stores
 * activations. For `transposedCopies`, only a smaller value does.
 */
export type SearchSpace = { readonly [K in keyof Strategy]: readonly Strategy[K][] };

/**
 * Estimates a strategy's time and memory, or resolves to undefined if the model cannot use the strategy. The fastest
 * strategy of the search space is always usable.
 */
export type EstimateStrategy = (strategy: Strategy) => Promise<Estimate | undefined>;

export type Dimension = Exclude<keyof Strategy, 'sharding'>;

/** No move changes these fields. See last-resorts.ts. */
const lastResorts: readonly Dimension[] = ['rowChunks', 'headGroups', 'queryBlocks', 'replay'];

/** The search accepts a change only if peak memory falls by this fraction. Smaller savings are estimation noise. */
export const minSaving = 0.005;
/**
 * How many larger values of a `Strategy` field the search tries before it gives up on that field. One is not enough.
 * For example, the first increase may allocate a gradient accumulator, so that only the second increase saves memory.
 */
const lookahead = 2;
/** The minimum number of forward segments, if activations are recomputed, or weights gathered or transposed again. */
const minRecomputedSegments = 4;
/** A recomputation level may be fractional. The search tries levels in increments of 1 / `stepsPerLevel`. */
const stepsPerLevel = 8;

/**
 * Searches for the fastest strategy within a memory budget. The search starts from the fastest strategy and makes one
 * change at a time, called a move. It always picks the move that saves the most bytes per second of added step time.
 * The sequence of moves is deterministic and independent of the budget. So if the search can meet a budget, it also
 * meets every larger budget.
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

  /**
   * Changes the strategy until it fits the budget or no change saves memory. Returns each candidate, fastest first.
   * @param dimensions the fields that may change
   */
  async descend(
    budgetBytes: number,
    start = fastestStrategy(this.#space),
    dimensions: readonly Dimension[] = this.#dimensions,
  ): Promise<Candidate[]> {
    const path = [(await this.estimate(start)) as Candidate];
    for (const current of path) {
      if (current.deviceBytes <= budgetBytes) break;
      const price = (next: Candidate) => addedSeconds(current, next) / (current.deviceBytes - next.deviceBytes);
      path.push(...(await this.#moves(current, dimensions)).sort((a, b) => price(a) - price(b)).slice(0, 1));
    }
    return path;
  }

  /** Returns the fastest candidate that fits the budget. If none fits, returns the candidate with the lowest peak. */
  async choose(budgetBytes: number): Promise<Candidate> {
    const path = await this.descend(budgetBytes);
    const previous = path.at(-2);
    const last = path.at(-1)!;
    if (previous === undefined || last.deviceBytes > budgetBytes) return last;
    // The last change may have saved more memory than needed. Look for a faster strategy that still fits the budget.
    let best = last;
    for (const move of await this.#moves(previous, this.#dimensions)) {
      if (move.deviceBytes <= budgetBytes) best = await this.#withLessRecomputation(move, best, budgetBytes);
    }
    return await this.#withFasterValues(best, budgetBytes, this.#dimensions);
  }

  /** Undoes the changes of a candidate that the budget does not need, in the given fields. `start` must fit. */
  async relax(
    start: Candidate,
    budgetBytes: number,
    dimensions: readonly Dimension[] = this.#dimensions,
  ): Promise<Candidate> {
    const mayRecomputeLess = dimensions.includes('recomputation') && this.#space.recomputation.length > 1;
    const best = mayRecomputeLess ? await this.#withLessRecomputation(start, start, budgetBytes) : start;
    return await this.#withFasterValues(best, budgetBytes, dimensions);
  }

  /** Bisects the recomputation level of `start`, which fits. Returns the best of what fits and of `rival`. */
  async #withLessRecomputation(start: Candidate, rival: Candidate, budgetBytes: number): Promise<Candidate> {
    let best = this.#betterOf(start, rival, budgetBytes);
    let low = 0;
    let high = stepsPerLevel * start.strategy.recomputation;
    while (low < high) {
      const middle = Math.floor((low + high) / 2);
      const candidate = await this.#ifFits({ ...start.strategy, recomputation: middle / stepsPerLevel }, budgetBytes);
      if (candidate === undefined) low = middle + 1;
      else [best, high] = [this.#betterOf(candidate, best, budgetBytes), middle];
    }
    return best;
  }

  async #withFasterValues(start: Candidate, budgetBytes: number, dimensions: readonly Dimension[]): Promise<Candidate> {
    let best = start;
    for (const dimension of dimensions) {
      for (const value of this.#fasterValues(best.strategy, dimension)) {
        const candidate = await this.#ifFits({ ...best.strategy, [dimension]: value }, budgetBytes);
        if (candidate === undefined) break;
        best = this.#betterOf(candidate, best, budgetBytes);
      }
    }
    return best;
  }

  async #ifFits(strategy: Strategy, budgetBytes: number): Promise<Candidate | undefined> {
    const candidate = await this.estimate(strategy);
    return candidate !== undefined && candidate.deviceBytes <= budgetBytes ? candidate : undefined;
  }

  #betterOf(candidate: Candidate, best: Candidate, budgetBytes: number): Candidate {
    return isBetter(candidate, best, { ...this.#machine, deviceBytes: budgetBytes }) ? candidate : best;
  }

  /** The possible moves from `current`: for each field of the strategy, the smallest change that saves memory. */
  async #moves(current: Candidate, dimensions: readonly Dimension[]): Promise<Candidate[]> {
    const moves: (Candidate | undefined)[] = [];
    for (const dimension of dimensions.filter((name) => !lastResorts.includes(name))) {
      const direction = dimension === 'transposedCopies' ? -1 : 1;
      moves.push(await this.#move(current, dimension, this.#valuesFrom(current.strategy, dimension, direction)));
    }
    const [fewerSegments = Infinity] = this.#valuesFrom(current.strategy, 'forwardSegments', -1);
    const mayCoarsen = dimensions.includes('forwardSegments') && current.strategy.recomputation > 0;
    if (mayCoarsen && fewerSegments < this.#space.forwardSegments[0]!)
      moves.push(await this.#move(current, 'forwardSegments', [fewerSegments]));
    return moves.filter((move) => move !== undefined);
  }

  async #move(current: Candidate, dimension: Dimension, values: readonly number[]): Promise<Candidate | undefined> {
    const { strategy, deviceBytes } = current;
    let triesLeft = dimension === 'recomputation' || dimension === 'transposedCopies' ? Infinity : lookahead;
    for (const value of values) {
      const candidate = await this.estimate(this.#withCuts({ ...strategy, [dimension]: value }));
      // A model may refuse a number of micro-batches because of its padding, and still accept a larger number.
      if (candidate === undefined && dimension === 'microBatches') continue;
      if (candidate === undefined || candidate.deviceBytes <= (1 - minSaving) * deviceBytes) return candidate;
      // If splitting the loss into more chunks saves nothing, memory peaks elsewhere in the step, so stop trying.
      if (dimension === 'lossChunks' && candidate.deviceBytes === deviceBytes) break;
      if (--triesLeft === 0) break;
    }
    return undefined;
  }

  #valuesFrom(strategy: Strategy, dimension: Dimension, direction: 1 | -1): number[] {
    const beyond = this.#space[dimension].filter((value) => Math.sign(value - strategy[dimension]) === direction);
    return beyond.sort((a, b) => direction * (a - b));
  }

  /** The values of `dimension` that lead from its current value back to its fastest value, nearest first. */
  #fasterValues(strategy: Strategy, dimension: Dimension): number[] {
    const fastest = this.#space[dimension][0]!;
    const direction = fastest < strategy[dimension] ? -1 : 1;
    return this.#valuesFrom(strategy, dimension, direction).filter((value) => direction * (fastest - value) >= 0);
  }

  #withCuts(strategy: Strategy): Strategy {
    // A copy that is made in every pass lives as long as its segment, so in a single segment it would save nothing.
    const dropsCopies = strategy.transposedCopies < this.#space.transposedCopies[0]!;
    if (strategy.recomputation === 0 && strategy.regathered === 0 && !dropsCopies) return strategy;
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
