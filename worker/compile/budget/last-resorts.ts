import { lastResortLevel, maxRecomputationLevel } from '../recomputation/select.ts';
import type { Candidate } from './estimate.ts';
import { type Dimension, minSaving, type SearchSpace, type StrategySearch } from './search.ts';
import type { Strategy } from './strategy.ts';

/*
 * What a job does if no other strategy fits: rows in chunks, attention in groups of heads, and recomputation across
 * segments. These make a long sequence fit, which micro-batches and sharding cannot. The peak is then the largest of
 * several similar ones, such as the MLP's and the attention's, so changing one field at a time would often save nothing.
 */

const chunkDimensions = ['rowChunks', 'headGroups'] as const;
/** The search gives up on a series of changes once this many in a row have saved nothing. */
const maxFailures = 2;

/**
 * Continues a search that has found nothing within the budget. Returns a candidate that fits, or else the one with the
 * lowest peak. Chunks cost almost no time, so the search takes all that help before it replays a segment.
 */
export async function withLastResorts(
  search: StrategySearch,
  space: SearchSpace,
  budgetBytes: number,
): Promise<Candidate> {
  const ordinary = (await search.descend(0)).at(-1)!;
  let chunked = await withFinestChunks(search, space, ordinary);
  const mayRecomputeAll = space.recomputation.length > maxRecomputationLevel;
  if (chunked.deviceBytes > budgetBytes && mayRecomputeAll) {
    const recomputed = (await search.estimate({ ...chunked.strategy, recomputation: lastResortLevel }))!;
    if (savesMemory(recomputed, chunked)) chunked = await withFinestChunks(search, space, recomputed);
  }
  if (chunked.deviceBytes <= budgetBytes) return await search.relax(chunked, budgetBytes);

  // Long segments keep fewer inputs. Replays do that too, and then short segments need less memory.
  const fewest = Math.max(space.forwardSegments[0]!, chunked.strategy.forwardSegments);
  const counts = space.replay.length === 1 ? [] : space.forwardSegments.filter((count) => count >= fewest);
  let smallest = chunked;
  let failures = 0;
  for (const forwardSegments of counts) {
    const start = (await search.estimate({ ...chunked.strategy, forwardSegments }))!;
    const { strategy } = await withFinestChunks(search, space, start, ['lossChunks']);
    const replayed = (await search.estimate({ ...strategy, replay: space.replay.at(-1)! }))!;
    if (replayed.deviceBytes <= budgetBytes) return await withFewestReplays(search, space, replayed, budgetBytes);
    failures = savesMemory(replayed, smallest) ? 0 : failures + 1;
    if (failures === 0) smallest = replayed;
    if (failures === maxFailures) break;
  }
  return smallest;
}

export function usesLastResorts({ rowChunks, headGroups, replay, recomputation }: Strategy): boolean {
  return rowChunks > 1 || headGroups > 1 || replay > 0 || recomputation > maxRecomputationLevel;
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
  start: Candidate,
  dimensions?: readonly Dimension[],
): Promise<Candidate> {
  const descendFrom = async (strategy: Strategy) => (await search.descend(0, strategy, dimensions)).at(-1)!;
  let best = await descendFrom(start.strategy);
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
