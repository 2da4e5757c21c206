import type { Machine } from '../machine.ts';
import type { Strategy } from '../strategy.ts';
import { type Candidate, canRun, isBetter, timeResolution, unmetConstraints, updateSeconds } from './estimate.ts';
import {
  leanestOrdinary,
  maxRoughExcess,
  nearlySmallest,
  roughlySmallest,
  usesLastResorts,
  withLastResorts,
} from './last-resorts.ts';
import { canOffload, OffloadingSearch } from './offloading-search.ts';
import { type EstimateStrategy, StrategySearch } from './search.ts';
import { dimensions, fastestStrategy, isInSpace, type SearchSpace, techniques } from './techniques.ts';

/** One value of `memory.sharding` that the planner may choose, with one value of each other field that is no number. */
export interface ShardingOption {
  space: SearchSpace;
  /** The bytes of a rank's weights and optimizer state. No plan with this sharding needs less, unless it offloads. */
  stateBytes: number;
  /** The part of `stateBytes` that offloading can move to the host. */
  offloadableBytes?: number;
  /** The length of a sample. Long samples allow so many chunks that the search must take shortcuts to refuse a job. */
  sampleTokens?: number;
}

type SearchedOption = ShardingOption & { search: StrategySearch; offloading: OffloadingSearch | undefined };

/** Returns the best candidate within a budget, or else the one with the least memory. */
export type Chooser = (budgetBytes: number, mayUseLastResorts: boolean) => Promise<Candidate>;

export interface CostModel {
  estimate: EstimateStrategy;
  /** Estimates the time of one optimizer update on a very fast network. `strategy` must be valid for the model. */
  secondsOnFastNetwork: (strategy: Strategy) => Promise<number>;
}

/** From this length on, samples allow so many chunks that a complete search can take minutes. */
const minLongTokens = 2 ** 14;
/** If the weights and the optimizer's state are this share of a peak, a search can lower that peak only a little. */
const dominantStateShare = 0.85;
/** The fraction of the memory budget to leave free on a GPU, provided that training gets almost no slower. */
const headroomShare = 0.1;
/**
 * How much longer a step may take so that the pool gets all of its headroom. The job's bandwidth may be only an
 * assumption, so there is also a limit on a fast network, which hides no computation.
 */
const maxHeadroomSlowdown = { asPlanned: 1.01, onFastNetwork: 1.1 };
/** Other micro-batches would draw other dropout masks. */
const headroomDimensions = dimensions.filter((name) => !techniques[name].changesTrace);

/**
 * Runs a separate search for each kind of sharding, and for packed and padded rows, because each has its own best ways
 * to save memory.
 */
export class ShardingSearch {
  readonly spaces: readonly SearchSpace[];
  readonly #options: readonly SearchedOption[];
  readonly #costs: CostModel;
  readonly #machine: Machine;

  /** @param options sorted from the least sharding to the most sharding, and then from the fastest */
  constructor(options: readonly ShardingOption[], costs: CostModel, machine: Machine) {
    this.spaces = options.map(({ space }) => space);
    const estimate: EstimateStrategy = (strategy) => costs.estimate(strategy);
    this.#options = options.map((option) => {
      const offloads = machine.device === 'gpu' && canOffload(option.space);
      const offloading = offloads ? new OffloadingSearch(option.space, estimate, machine) : undefined;
      return { ...option, search: new StrategySearch(option.space, estimate, machine), offloading };
    });
    this.#costs = costs;
    this.#machine = machine;
  }

  /** The same search within other limits. It shares the estimates, which do not depend on them. */
  withLimits(limits: Pick<Machine, 'hostBytes' | 'offloadingHostBytes' | 'offloading'>): ShardingSearch {
    return new ShardingSearch(this.#options, this.#costs, { ...this.#machine, ...limits });
  }

  /** The strategy to use without a search. Defined only if there is no budget and only one kind of sharding. */
  get onlyStrategy(): Strategy | undefined {
    const kinds = new Set(this.spaces.flatMap(({ sharding }) => sharding));
    const needsSearch = kinds.size > 1 || this.#machine.deviceBytes < Infinity;
    return needsSearch ? undefined : fastestStrategy(this.spaces[0]!);
  }

  /**
   * The searches of a job, in order. Each applies only if those before it have found no plan that can run, whether
   * their estimate or the compiler has shown that. By default, only a job that would be refused thus offloads.
   */
  get choosers(): Chooser[] {
    const { offloading = 'Auto', deviceBytes } = this.#machine;
    const resident: Chooser = (bytes, mayUseLastResorts) => this.chooseResident(bytes, mayUseLastResorts);
    if (!this.#mayOffload) return [resident];
    const offloaded: Chooser = async (bytes) => (await this.chooseOffloaded(bytes))!;
    // A search that cannot succeed takes longest, because it ends only with the smallest plan.
    if (this.#options.every(({ stateBytes }) => stateBytes > deviceBytes)) return [offloaded];
    if (offloading === 'Auto') return [resident, offloaded];
    const either: Chooser = async (bytes, mayUseLastResorts) => {
      const best = await resident(bytes, mayUseLastResorts);
      if (best === (await this.chooseResident(Infinity))) return best;
      const other = await offloaded(bytes, mayUseLastResorts);
      return isBetter(other, best, { ...this.#machine, deviceBytes: bytes }) ? other : best;
    };
    return [either];
  }

  /**
   * Chooses from estimates alone, as {@link choosers} would.
   * @param mayUseLastResorts whether to go on if nothing else can run, which takes longer. Offloading is one of them.
   */
  async choose(budgetBytes: number, mayUseLastResorts = true): Promise<Candidate> {
    const mayOffload = budgetBytes < Infinity && (mayUseLastResorts || this.#machine.offloading === 'Allowed');
    const machine = { ...this.#machine, deviceBytes: budgetBytes };
    let best: Candidate | undefined;
    for (const chooser of mayOffload ? this.choosers : []) {
      const candidate = await chooser(budgetBytes, mayUseLastResorts);
      if (!unmetConstraints(candidate, machine).includes('pinnedMemory')) best = candidate;
      if (canRun(candidate, machine)) break;
    }
    return best ?? (await this.chooseResident(budgetBytes, mayUseLastResorts));
  }

  /** Like {@link choose}, but does not search unless the job {@link fits}. */
  async chooseIfFits(budgetBytes: number): Promise<Candidate | undefined> {
    const fitsAtOnce = canRun(await this.choose(Infinity), { ...this.#machine, deviceBytes: budgetBytes });
    return fitsAtOnce || (await this.fits(budgetBytes)) ? await this.choose(budgetBytes) : undefined;
  }

  /**
   * Whether {@link choose} is sure to find a plan that can run. A search traces every size of micro-batch, and this
   * traces only the smallest. It may miss a plan that barely fits.
   */
  async fits(budgetBytes: number): Promise<boolean> {
    if ((await this.#leanestThatRuns(budgetBytes)) !== undefined) return true;
    const machine = { ...this.#machine, deviceBytes: budgetBytes };
    for (const { offloading, stateBytes, offloadableBytes = 0 } of this.#mayOffload ? this.#options : []) {
      const leanest = stateBytes - offloadableBytes <= budgetBytes ? await offloading?.leanest(budgetBytes) : undefined;
      if (leanest !== undefined && canRun(leanest, machine)) return true;
    }
    return false;
  }

  /** Looks for a plan that can run among those with the least memory, whatever their speed. */
  async #leanestThatRuns(budgetBytes: number): Promise<Candidate | undefined> {
    const machine = { ...this.#machine, deviceBytes: budgetBytes };
    let tooLarge: Candidate | undefined;
    for (const { search, space, stateBytes } of this.#options.toReversed()) {
      // Less sharding can help only where the pods lack shared storage.
      if (tooLarge !== undefined && tooLarge.strategy.sharding !== space.sharding[0]) break;
      if (stateBytes > budgetBytes) continue;
      const leanest = await nearlySmallest(search, space, budgetBytes);
      if (canRun(leanest, machine)) return leanest;
      if (leanest.deviceBytes > budgetBytes) tooLarge = leanest;
    }
    return undefined;
  }

  get #maxShardingOption(): SearchedOption {
    const [maxSharding] = this.spaces.at(-1)!.sharding;
    return this.#options.find(({ space }) => space.sharding[0] === maxSharding)!;
  }

  get #mayOffload(): boolean {
    const { offloading, offloadingHostBytes } = this.#machine;
    const isPossible = this.#options.some((option) => option.offloading !== undefined);
    return isPossible && offloading !== 'Never' && offloadingHostBytes !== undefined;
  }

  /**
   * Returns the best candidate that offloads, whatever `memory.offloading` says. See {@link OffloadingSearch.choose}.
   * Undefined if the job cannot offload.
   */
  async chooseOffloaded(budgetBytes: number): Promise<Candidate | undefined> {
    const machine = { ...this.#machine, deviceBytes: budgetBytes };
    let best: Candidate | undefined;
    for (const { offloading, stateBytes, offloadableBytes = 0 } of this.#options.toReversed()) {
      if (offloading === undefined || (best !== undefined && stateBytes - offloadableBytes > budgetBytes)) continue;
      const candidate = await offloading.choose(budgetBytes);
      if (best === undefined || isBetter(candidate, best, machine)) best = candidate;
    }
    return best;
  }

  /**
   * Returns the best candidate that offloads nothing within the memory budget (see {@link isBetter}). If none fits,
   * returns the candidate with the least memory. On a GPU, memory use may exceed the prediction. So an equally fast
   * candidate that leaves more headroom is preferred.
   * @param mayUseLastResorts whether to go on if nothing else can run, which takes longer. See last-resorts.ts.
   */
  async chooseResident(budgetBytes: number, mayUseLastResorts = true): Promise<Candidate> {
    // A caller may aim below the job's own budget, and then wants a real search.
    const hopeless = await this.#ifHopeless(Math.max(budgetBytes, this.#machine.deviceBytes));
    if (hopeless !== undefined) return hopeless;
    let best = await this.#bestWithin(budgetBytes, false, () => true);
    const isRunnable = () => best !== undefined && canRun(best, { ...this.#machine, deviceBytes: budgetBytes });
    if (mayUseLastResorts && !isRunnable()) {
      best = await this.#bestWithin(budgetBytes, true, () => true);
      // A refusal may have advised this job because of its leanest plan, so that counts even if the search misses it.
      if (!isRunnable()) best = (await this.#leanestThatRuns(budgetBytes)) ?? best;
    }
    if (best === undefined) return await this.smallest(mayUseLastResorts);
    if (this.#machine.device === 'cpu' || budgetBytes === Infinity) return best;
    return await this.#withPoolHeadroom(await this.#belowBudget(best, budgetBytes), best);
  }

  /** Returns a candidate that leaves `headroomShare` of the budget free, if one is as fast as `best`. */
  async #belowBudget(best: Candidate, budgetBytes: number): Promise<Candidate> {
    const targetBytes = (1 - headroomShare) * budgetBytes;
    if (best.deviceBytes <= targetBytes) return best;
    const isAllowed = (candidate: Candidate) => !this.#hasDrawback(candidate, best);
    const smaller = await this.#bestWithin(targetBytes, usesLastResorts(best.strategy), isAllowed);
    const slowdowns = { asPlanned: timeResolution, onFastNetwork: timeResolution };
    return smaller !== undefined && (await this.#isAsFast(smaller, best, slowdowns)) ? smaller : best;
  }

  /**
   * Shrinks `chosen` until its pool has all of its headroom, or as far as it stays as fast as `fastest`. The sharding
   * and the micro-batches remain.
   */
  async #withPoolHeadroom(chosen: Candidate, fastest: Candidate): Promise<Candidate> {
    const { roomyBytes = 0 } = this.#machine;
    // Each estimate of a last resort may take seconds, and such a plan has already saved what costs little.
    if (roomyBytes <= 0 || chosen.deviceBytes <= roomyBytes || usesLastResorts(chosen.strategy)) return chosen;
    const { search } = this.#optionOf(chosen.strategy);
    const isAsFast = (candidate: Candidate) => this.#isAsFast(candidate, fastest, maxHeadroomSlowdown);
    const path = await search.descend(roomyBytes, chosen.strategy, headroomDimensions, isAsFast);
    let last = path.at(-1)!;
    if (last.deviceBytes <= roomyBytes) last = await search.relax(last, roomyBytes, headroomDimensions);
    return (await isAsFast(last)) ? last : (path.at(-2) ?? chosen);
  }

  /** Returns about the smallest candidate, if a search is sure to fail and is not worth its time. */
  async #ifHopeless(budgetBytes: number): Promise<Candidate | undefined> {
    const { search, space, stateBytes, sampleTokens = 0 } = this.#maxShardingOption;
    if (stateBytes > budgetBytes) {
      const leanest = await leanestOrdinary(search, space);
      if (stateBytes >= dominantStateShare * leanest.deviceBytes) return leanest;
    }
    if (sampleTokens < minLongTokens || budgetBytes === Infinity) return undefined;
    const rough = await roughlySmallest(search, space, budgetBytes);
    return rough.deviceBytes > maxRoughExcess * budgetBytes ? rough : undefined;
  }

  /**
   * Whether `candidate` has a drawback that `best` lacks. Sharding rules out in-memory snapshots, and sharding across
   * pods makes validation use the network. Needing too much host memory is also a drawback.
   */
  #hasDrawback(candidate: Candidate, best: Candidate): boolean {
    const startsSharding = candidate.strategy.sharding !== 'None' && best.strategy.sharding === 'None';
    const startsShardingAcrossPods = candidate.needsSharedStorage && !best.needsSharedStorage;
    const exceedsHost = candidate.hostBytes > Math.max(this.#machine.hostBytes, best.hostBytes);
    return startsSharding || startsShardingAcrossPods || exceedsHost;
  }

  /**
   * Whether `candidate` is about as fast as `best`. The two are also compared on a very fast network, because waiting
   * for a slow network can hide extra computation.
   */
  async #isAsFast(candidate: Candidate, best: Candidate, maxSlowdown: typeof maxHeadroomSlowdown): Promise<boolean> {
    if (updateSeconds(candidate) > maxSlowdown.asPlanned * updateSeconds(best)) return false;
    const fastSeconds = await this.#costs.secondsOnFastNetwork(candidate.strategy);
    return fastSeconds <= maxSlowdown.onFastNetwork * (await this.#costs.secondsOnFastNetwork(best.strategy));
  }

  async #bestWithin(
    budgetBytes: number,
    mayUseLastResorts: boolean,
    isAllowed: (candidate: Candidate) => boolean,
  ): Promise<Candidate | undefined> {
    const machine = { ...this.#machine, deviceBytes: budgetBytes };
    let best: Candidate | undefined;
    const improves = (candidate: Candidate) =>
      candidate.deviceBytes <= budgetBytes &&
      isAllowed(candidate) &&
      (best === undefined || isBetter(candidate, best, machine));
    let fitsWithoutSharding = false;
    for (const option of this.#options) {
      const { search, space, stateBytes } = option;
      const isSharded = space.sharding[0] !== 'None';
      if (stateBytes > budgetBytes || (fitsWithoutSharding && !isSharded)) continue;
      const fastest = await search.choose(Infinity);
      // Saving memory never makes a plan faster. So skip this sharding if its fastest strategy cannot beat `best`.
      const bestCase = { ...fastest, deviceBytes: 0 };
      if (improves(bestCase)) {
        const candidate = await chooseOf(option, budgetBytes, mayUseLastResorts);
        if (improves(candidate)) best = candidate;
      }
      if (unmetConstraints(fastest, machine).length > 0) continue;
      // Even the fastest strategy fits. Later options only save memory, but some sharding may be faster than none.
      if (isSharded) break;
      fitsWithoutSharding = true;
    }
    return best;
  }

  async smallest(mayUseLastResorts: boolean): Promise<Candidate> {
    let smallest: Candidate | undefined;
    for (const option of this.#options.toReversed()) {
      if (smallest !== undefined && option.stateBytes >= smallest.deviceBytes) continue;
      const candidate = await chooseOf(option, 0, mayUseLastResorts);
      if (candidate.deviceBytes <= (smallest?.deviceBytes ?? Infinity)) smallest = candidate;
    }
    return smallest!;
  }

  /** The Pareto front of time and memory without last resorts, sorted from the fastest candidate to the smallest. */
  async paretoFront(budgetBytes: number): Promise<Candidate[]> {
    const all = [await this.choose(Infinity), await this.smallest(false)];
    for (const { search, stateBytes } of this.#options) {
      if (stateBytes <= budgetBytes) all.push(...(await search.descend(0)));
    }
    const front: Candidate[] = [];
    for (const candidate of all.toSorted((a, b) => updateSeconds(a) - updateSeconds(b))) {
      if (candidate.deviceBytes < (front.at(-1)?.deviceBytes ?? Infinity)) front.push(candidate);
    }
    return front;
  }

  estimate(strategy: Strategy): Promise<Candidate | undefined> {
    return this.#optionOf(strategy).search.estimate(strategy);
  }

  /** The search space to which a strategy belongs. */
  spaceOf(strategy: Strategy): SearchSpace {
    return this.#optionOf(strategy).space;
  }

  #optionOf(strategy: Strategy): SearchedOption {
    const ofSharding = this.#options.filter(({ space }) => space.sharding.includes(strategy.sharding));
    // The strategy may be that of a similar job, which had more options.
    return ofSharding.find(({ space }) => isInSpace(space, strategy)) ?? ofSharding[0]!;
  }
}

async function chooseOf(option: SearchedOption, budgetBytes: number, mayUseLastResorts: boolean): Promise<Candidate> {
  const { search, space } = option;
  const ordinary = await search.choose(budgetBytes);
  if (ordinary.deviceBytes <= budgetBytes || !mayUseLastResorts) return ordinary;
  return await withLastResorts(search, space, budgetBytes);
}
