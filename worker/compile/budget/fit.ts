import type { Candidate } from './estimate.ts';
import type { StrategySearch } from './search.ts';
import type { Strategy } from './strategy.ts';

/** The most plans that are compiled, since each can take minutes. The last attempt uses the smallest strategy. */
const maxAttempts = 4;
/** Each retry lowers its target by this further fraction, beyond correcting for the last estimate's error. */
const retryMargin = 0.01;

/**
 * Chooses a strategy by its estimate, and verifies it with `compile`, which returns the true peak. If that exceeds the
 * budget, it searches again for an estimate that is lower in proportion.
 * @param limitBytes replaces the budget for the true peak. It is lower if a GPU's pool was sized for the estimate.
 * @returns the first result that fits, or else that of the smallest strategy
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
