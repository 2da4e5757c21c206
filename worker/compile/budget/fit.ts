import type { Candidate } from './estimate.ts';
import type { StrategySearch } from './search.ts';
import type { Strategy } from './strategy.ts';

/** The most plans that are compiled, since each can take minutes. The last attempt uses the smallest strategy. */
const maxAttempts = 4;
/** The extra fraction by which each retry lowers its memory target, on top of the last estimate's error. */
const retryMargin = 0.01;

/**
 * Chooses a strategy by its estimated peak memory, and calls `compile` to get the true peak. If the true peak exceeds
 * the budget, it lowers its target by the same ratio and searches again.
 * @param limitBytes the limit for the true peak. It is below the budget if a GPU's pool was sized for the estimate.
 * @returns the first result that fits, or else the result of the smallest strategy
 */
export async function fitBudget<Result extends { peakBytes: number }>(
  search: Pick<StrategySearch, 'choose'>,
  budgetBytes: number,
  compile: (strategy: Strategy) => Promise<Result>,
  limitBytes = budgetBytes,
): Promise<Result & { chosen: Candidate }> {
  for (let [attempt, targetBytes] = [1, budgetBytes]; ; attempt++) {
    const chosen = await search.choose(targetBytes);
    const result = await compile(chosen.strategy);
    if (result.peakBytes <= limitBytes || chosen.deviceBytes > targetBytes) return { ...result, chosen };
    const factor = (limitBytes / result.peakBytes) * (1 - attempt * retryMargin);
    targetBytes = attempt + 1 < maxAttempts ? chosen.deviceBytes * factor : 0;
  }
}
