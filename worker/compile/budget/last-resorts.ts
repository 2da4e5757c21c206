import { lastResortLevel, maxRecomputationLevel } from '../recomputation/select.ts';
import type { Candidate } from './estimate.ts';
import { type Dimension, fastestStrategy, minSaving, type SearchSpace, type StrategySearch } from './search.ts';
import type { Strategy } from './strategy.ts';

/*
 * What a job does if no other strategy fits: rows in chunks, attention in groups of heads, and recomputation across
 * segments. These make a long sequence fit, which micro-batches and sharding cannot. The peak is then the largest of
 * several similar ones, such as the MLP's and the attention's, so changing one field at a time would often save
 * nothing.
 */

const chunkDimensions = ['rowChunks', 'headGroups'] as const;
/** The search stops making chunks smaller once this many changes in a row have saved nothing. */
const maxFailures = 2;

/**
 * Continues a search that has found nothing within the budget. Returns a candidate that fits, or else the one with the
 * lowest peak. Blocks of queries cost the most time, so they come last.
 */
export async function withLastResorts(
  search: StrategySearch,
  space: SearchSpace,
  budgetBytes: number,
): Promise<Candidate> {
  let smallest: Candidate | undefined;
  for (const queryBlocks of space.queryBlocks) {
    const candidate = await withChunksAndReplays(
      search,
      space,
      { ...fastestStrategy(space), queryBlocks },
      budgetBytes,
    );
    if (candidate.deviceBytes <= budgetBytes) return candidate;
    if (smallest === undefined || savesMemory(candidate, smallest)) smallest = candidate;
  }
  return smallest!;
}

/** Chunks cost almost no time, so the search takes all that help before it replays a segment. */
async function withChunksAndReplays(
  search: StrategySearch,
  space: SearchSpace,
  start: Strategy,
  budgetBytes: number,
): Promise<Candidate> {
  let chunked = await withFinestChunks(search, space, start);
  const mayRecomputeAll = space.recomputation.length > maxRecomputationLevel;
  if (chunked.deviceBytes > budgetBytes && mayRecomputeAll) {
    const recomputed = (await search.estimate({ ...chunked.strategy, recomputation: lastResortLevel }))!;
    if (savesMemory(recomputed, chunked)) chunked = await withFinestChunks(search, space, recomputed.strategy);
  }
  if (chunked.deviceBytes <= budgetBytes) return await search.relax(chunked, budgetBytes);

  // Long segments keep fewer inputs. Replays do that too, and then short segments need less memory.
  const fewest = space.forwardSegments[0]!;
  const counts = space.replay.length === 1 ? [] : space.forwardSegments.filter((count) => count >= fewest);
  let smallest = chunked;
  for (const forwardSegments of counts) {
    const { strategy } = await withFinestChunks(search, space, { ...chunked.strategy, forwardSegments }, [
      'lossChunks',
    ]);
    const replayed = (await search.estimate({ ...strategy, replay: space.replay.at(-1)! }))!;
    if (replayed.deviceBytes <= budgetBytes) return await withFewestReplays(search, space, replayed, budgetBytes);
    if (savesMemory(replayed, smallest)) smallest = replayed;
    else if (forwardSegments > chunked.strategy.forwardSegments) break;
  }
  return smallest;
}

export function usesLastResorts({ rowChunks, headGroups, queryBlocks, replay, recomputation }: Strategy): boolean {
  return Math.max(rowChunks, headGroups, queryBlocks) > 1 || replay > 0 || recomputation > maxRecomputationLevel;
}

function savesMemory(candidate: Candidate, before: Candidate): boolean {
  return candidate.deviceBytes <= (1 - minSaving) * before.deviceBytes;
}

/**
 * Makes the chunks of rows and the groups of heads smaller together, for as long as that saves memory.
 * @param dimensions the other fields that may change after each step. By default, all of them may.
 */
async function withFinestChunks(
  search: StrategySearch,
  space: SearchSpace,
  start: Strategy,
  dimensions?: readonly Dimension[],
): Promise<Candidate> {
  const descendFrom = async (strategy: Strategy) => (await search.descend(0, strategy, dimensions)).at(-1)!;
  let best = await descendFrom(start);
  let { strategy } = best;
  for (let failures = 0; failures < maxFailures; ) {
    const [rowChunks, headGroups] = chunkDimensions.map(
      (name) => space[name].find((value) => value > strategy[name]) ?? strategy[name],
    ) as [number, number];
    if (rowChunks === strategy.rowChunks && headGroups === strategy.headGroups) break;
    const finer = await descendFrom({ ...strategy, rowChunks, headGroups });
    failures = savesMemory(finer, best) ? 0 : failures + 1;
    if (failures === 0) best = finer;
    strategy = finer.strategy;
  }
  // One of the two may have stopped helping long before the other.
  return await search.relax(best, best.deviceBytes, chunkDimensions);
}

/** Bisects the levels of replay. `leanest` has the highest level, and fits. */
async function withFewestReplays(
  search: StrategySearch,
  { replay: levels }: SearchSpace,
  leanest: Candidate,
  budgetBytes: number,
): Promise<Candidate> {
  let best = leanest;
  let tooLow = -1;
  let enough = levels.length - 1;
  while (enough - tooLow > 1) {
    const middle = Math.floor((tooLow + enough) / 2);
    const candidate = (await search.estimate({ ...leanest.strategy, replay: levels[middle]! }))!;
    if (candidate.deviceBytes > budgetBytes) tooLow = middle;
    else [best, enough] = [candidate, middle];
  }
  return best;
}
