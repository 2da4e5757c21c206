import { plainStrategy, type Strategy } from '../strategy.ts';
import type { Candidate } from './estimate.ts';
import { minSaving, type StrategySearch } from './search.ts';
import {
  type Dimension,
  dimensions,
  fastestStrategy,
  type LastResort,
  type SearchSpace,
  techniques,
} from './techniques.ts';

/*
 * What a job does if no other strategy fits, such as rows in chunks and attention in groups of heads. These make a long
 * sequence fit, which micro-batches and sharding cannot. The peak is then the largest of several similar ones, such as
 * the MLP's and the attention's, so changing one field at a time would often save nothing.
 */

export function lastResortsOf<Kind extends LastResort['kind']>(kind: Kind) {
  return dimensions.flatMap((name) => {
    const { lastResort } = techniques[name];
    return lastResort?.kind === kind ? [{ name, ...(lastResort as Extract<LastResort, { kind: Kind }>) }] : [];
  });
}

const movedDimensions = dimensions.filter((name) => techniques[name].moves !== undefined);
const chunkDimensions = lastResortsOf('together').map(({ name }) => name);
/** The search stops making chunks smaller once this many changes in a row have saved nothing. */
const maxFailures = 2;

/**
 * Continues a search that has found nothing within the budget. Returns a candidate that fits, or else the one with the
 * lowest peak.
 */
export async function withLastResorts(
  search: StrategySearch,
  space: SearchSpace,
  budgetBytes: number,
): Promise<Candidate> {
  let starts = [fastestStrategy(space)];
  for (const { name } of lastResortsOf('restarted'))
    starts = space[name].flatMap((value) => starts.map((start) => ({ ...start, [name]: value })));
  let smallest: Candidate | undefined;
  for (const start of starts) {
    const candidate = await searchFrom(search, space, start, budgetBytes);
    if (candidate.deviceBytes <= budgetBytes) return candidate;
    if (smallest === undefined || savesMemory(candidate, smallest)) smallest = candidate;
  }
  return smallest!;
}

/** Chunks cost almost no time, so the search takes all that help before it recomputes more. */
async function searchFrom(
  search: StrategySearch,
  space: SearchSpace,
  start: Strategy,
  budgetBytes: number,
): Promise<Candidate> {
  let best = await withFinestChunks(search, space, start);
  for (const { name, last, value } of lastResortsOf('extreme')) {
    if (best.deviceBytes <= budgetBytes || !mayExceed(space, name, { last })) continue;
    const extreme = (await search.estimate({ ...best.strategy, [name]: value }))!;
    if (savesMemory(extreme, best)) best = await withFinestChunks(search, space, extreme.strategy);
  }
  if (best.deviceBytes <= budgetBytes) return await search.relax(best, budgetBytes);
  for (const technique of lastResortsOf('bisected')) {
    if (best.deviceBytes > budgetBytes && space[technique.name].length > 1)
      best = await withBisected(search, space, technique, best, budgetBytes);
  }
  return best;
}

async function withBisected(
  search: StrategySearch,
  space: SearchSpace,
  { name, across, adapts }: { name: Dimension } & Extract<LastResort, { kind: 'bisected' }>,
  start: Candidate,
  budgetBytes: number,
): Promise<Candidate> {
  let smallest = start;
  for (const value of space[across].filter((each) => each >= space[across][0]!)) {
    const { strategy } = await withFinestChunks(search, space, { ...start.strategy, [across]: value }, adapts);
    const leanest = (await search.estimate({ ...strategy, [name]: space[name].at(-1)! }))!;
    if (leanest.deviceBytes <= budgetBytes) return await withFirstThatFits(search, space, name, leanest, budgetBytes);
    if (savesMemory(leanest, smallest)) smallest = leanest;
    else if (value > start.strategy[across]) break;
  }
  return smallest;
}

/** Whether a field may take its extreme value. It may not if it is fixed. */
function mayExceed(space: SearchSpace, name: Dimension, { last }: { last: number }): boolean {
  return space[name].length > 1 && space[name].includes(last);
}

/**
 * A search can be skipped if {@link roughlySmallest} exceeds the budget by this factor. That peak can be 30 % above the
 * lowest one, because more recomputation or more segments may need more memory.
 */
export const maxRoughExcess = 1.5;

/**
 * Approximates the lowest peak of a space with a few estimates, where a search takes hundreds. It takes each technique
 * as far as it goes, and stops as soon as the budget is met.
 */
export async function roughlySmallest(
  search: StrategySearch,
  space: SearchSpace,
  budgetBytes: number,
): Promise<Candidate> {
  const ordinary = await leanestOrdinary(search, space);
  if (ordinary.deviceBytes <= budgetBytes) return ordinary;

  const extremes = lastResortsOf('extreme').filter((each) => mayExceed(space, each.name, each));
  const chunked = withLeanest(space, ordinary.strategy, [
    ...chunkDimensions,
    ...lastResortsOf('bisected').map(({ name }) => name),
  ]);
  const extreme = { ...chunked, ...Object.fromEntries(extremes.map(({ name, value }) => [name, value])) };
  let smallest = (await search.estimate(extreme))!;
  // In these fields, the last value is not always the best.
  const middleOf = (name: Dimension) => [name, space[name][Math.floor(space[name].length / 2)]!] as const;
  const changes = [
    Object.fromEntries(chunkDimensions.map(middleOf)),
    ...lastResortsOf('restarted').map(({ name }) => ({ [name]: leanestOf(space, name) })),
    ...lastResortsOf('bisected').map(({ across }) => ({ [across]: space[across][0]! })),
  ];
  for (const change of changes) {
    if (smallest.deviceBytes <= budgetBytes) break;
    const other = (await search.estimate({ ...smallest.strategy, ...change }))!;
    if (other.deviceBytes < smallest.deviceBytes) smallest = other;
  }
  return smallest;
}

/**
 * Like {@link roughlySmallest}. After a near miss, it also tries the other values of each ordinary field that needs no
 * new trace, because the last value is not always the best.
 */
export async function nearlySmallest(
  search: StrategySearch,
  space: SearchSpace,
  budgetBytes: number,
): Promise<Candidate> {
  const rough = await roughlySmallest(search, space, budgetBytes);
  if (rough.deviceBytes <= budgetBytes || rough.deviceBytes > maxRoughExcess * budgetBytes) return rough;
  let smallest = await leanestOrdinary(search, space);
  for (const name of movedDimensions.filter((each) => !techniques[each].changesTrace)) {
    for (const value of space[name]) {
      const other = await search.estimate({ ...smallest.strategy, [name]: value });
      if (other !== undefined && other.deviceBytes < smallest.deviceBytes) smallest = other;
    }
  }
  return smallest.deviceBytes < rough.deviceBytes ? smallest : rough;
}

/** Takes each ordinary technique as far as the model allows. Not every loss can run in chunks, for example. */
export async function leanestOrdinary(search: StrategySearch, space: SearchSpace): Promise<Candidate> {
  const leanest = await search.estimate(withLeanest(space, fastestStrategy(space), movedDimensions));
  if (leanest !== undefined) return leanest;
  let allowed = (await search.estimate(fastestStrategy(space)))!;
  for (const name of movedDimensions) {
    const { direction } = techniques[name].moves!;
    for (const value of space[name].toSorted((a, b) => direction * (b - a))) {
      const candidate = await search.estimate({ ...allowed.strategy, [name]: value });
      if (candidate === undefined) continue;
      allowed = candidate;
      break;
    }
  }
  return allowed;
}

function leanestOf(space: SearchSpace, name: Dimension): number {
  return (techniques[name].moves?.direction === -1 ? Math.min : Math.max)(...space[name]);
}

function withLeanest(space: SearchSpace, strategy: Strategy, names: readonly Dimension[]): Strategy {
  return { ...strategy, ...Object.fromEntries(names.map((name) => [name, leanestOf(space, name)])) };
}

export function usesLastResorts(strategy: Strategy): boolean {
  return dimensions.some((name) => {
    const { lastResort } = techniques[name];
    if (lastResort?.kind === 'extreme') return strategy[name] > lastResort.last;
    return lastResort !== undefined && strategy[name] !== plainStrategy[name];
  });
}

function savesMemory(candidate: Candidate, before: Candidate): boolean {
  return candidate.deviceBytes <= (1 - minSaving) * before.deviceBytes;
}

/**
 * Makes all chunks smaller together, for as long as that saves memory.
 * @param adapts the other fields that may change after each step. By default, all of them may.
 */
async function withFinestChunks(
  search: StrategySearch,
  space: SearchSpace,
  start: Strategy,
  adapts?: readonly Dimension[],
): Promise<Candidate> {
  const descendFrom = async (strategy: Strategy) => (await search.descend(0, strategy, adapts)).at(-1)!;
  let best = await descendFrom(start);
  let { strategy } = best;
  for (let failures = 0; failures < maxFailures; ) {
    const changes = chunkDimensions.flatMap((name) => {
      const next = space[name].find((value) => value > strategy[name]);
      return next === undefined ? [] : [[name, next] as const];
    });
    if (changes.length === 0) break;
    const finer = await descendFrom({ ...strategy, ...Object.fromEntries(changes) });
    failures = savesMemory(finer, best) ? 0 : failures + 1;
    if (failures === 0) best = finer;
    strategy = finer.strategy;
  }
  // One kind of chunks may have stopped helping long before the others.
  return await search.relax(best, best.deviceBytes, chunkDimensions);
}

/** Bisects the values of a field. `leanest` has the last value, and fits. */
async function withFirstThatFits(
  search: StrategySearch,
  space: SearchSpace,
  name: Dimension,
  leanest: Candidate,
  budgetBytes: number,
): Promise<Candidate> {
  let best = leanest;
  let tooLow = -1;
  let enough = space[name].length - 1;
  while (enough - tooLow > 1) {
    const middle = Math.floor((tooLow + enough) / 2);
    const candidate = (await search.estimate({ ...leanest.strategy, [name]: space[name][middle]! }))!;
    if (candidate.deviceBytes > budgetBytes) tooLow = middle;
    else [best, enough] = [candidate, middle];
  }
  return best;
}
