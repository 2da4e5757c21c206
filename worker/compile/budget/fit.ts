import type { Strategy } from '../strategy.ts';
import type { Candidate } from './estimate.ts';
import type { StrategySearch } from './search.ts';

/** The maximum number of plans to compile, since each can take minutes. The last attempt minimizes memory use. */
const maxAttempts = 4;
/** A safety margin. The nth retry lowers its memory target by an extra n times this fraction. */
const retryMargin = 0.01;

/**
 * Chooses a strategy by its estimated peak memory, and calls `compile` to get the true peak. If the true peak exceeds
 * `limitBytes` by, say, 10 %, searches again for a strategy with a 10 % lower estimate.
 * @param limitBytes the limit for the true peak. It is below `budgetBytes` if a smaller GPU memory pool was reserved.
 * @returns the first result that fits, or else the result of the strategy that needs the least memory
 */
export async function fitBudget<Result extends { peakBytes: number }>(
  search: Pick<StrategySearch, 'choose'>,
  budgetBytes: number,
  compile: (strategy: Strategy) => Promise<Result>,
  limitBytes = budgetBytes,
): Promise<Result & { chosen: Candidate }> {
  let targetBytes = budgetBytes;
  for (let attempt = 1; ; attempt++) {
    const chosen = await search.choose(targetBytes);
    const result = await compile(chosen.strategy);
    if (result.peakBytes <= limitBytes || chosen.deviceBytes > targetBytes) return { ...result, chosen };
    const factor = (limitBytes / result.peakBytes) * (1 - attempt * retryMargin);
    targetBytes = attempt + 1 < maxAttempts ? chosen.deviceBytes * factor : 0;
  }
}
