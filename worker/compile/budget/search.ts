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

type Dimension = Exclude<keyof Strategy, 'sharding'>;

/** The search accepts a change only if peak memory falls by this fraction. Smaller savings are estimation noise. */
const minSaving = 0.005;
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

  /** Changes the strategy until it fits the budget or no change saves memory. Returns each candidate, fastest first. */
  async descend(budgetBytes: number): Promise<Candidate[]> {
    const path = [(await this.estimate(fastestStrategy(this.#space))) as Candidate];
    for (const current of path) {
      if (current.deviceBytes <= budgetBytes) break;
      const price = (next: Candidate) => addedSeconds(current, next) / (current.deviceBytes - next.deviceBytes);
      path.push(...(await this.#moves(current)).sort((a, b) => price(a) - price(b)).slice(0, 1));
    }
    return path;
  }

  /** Returns the fastest candidate that fits the budget. If none fits, returns the candidate with the lowest peak. */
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
    // The last change may have saved more memory than needed. Look for a faster strategy that still fits the budget.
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
      const direction = dimension === 'transposedCopies' ? -1 : 1;
      moves.push(await this.#move(current, dimension, this.#valuesFrom(current.strategy, dimension, direction)));
    }
    const [fewerSegments = Infinity] = this.#valuesFrom(current.strategy, 'forwardSegments', -1);
    if (current.strategy.recomputation > 0 && fewerSegments < this.#space.forwardSegments[0]!)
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
