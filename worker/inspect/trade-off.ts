import { largestSize } from '../compile/budget/largest-size.ts';
import { type Candidate, describeCandidate, type Strategy } from '../compile/budget/strategy.ts';
import type { Planner } from '../compile/planner.ts';
import type { TradeOff } from './prediction.ts';

/** Estimates the plans between the fastest and the smallest, and the largest batch within the budget. */
export async function predictTradeOff(
  planner: Planner,
  { strategy, plan: { baseBytes } }: { strategy: Strategy; plan: { baseBytes: number } },
  { batchSize, budgetBytes }: { batchSize: number; budgetBytes?: number | undefined },
): Promise<TradeOff> {
  const path = await planner.search.tradeOffs(budgetBytes ?? Infinity);
  const chosen = (await planner.search.estimate(strategy)) as Candidate;
  const [fastest, smallest] = [path[0], path.at(-1)] as [Candidate, Candidate];
  const plans = [...new Set([...path, chosen])]
    .sort((a, b) => b.peakBytes - a.peakBytes)
    .map((candidate) => ({
      peakBytes: candidate.peakBytes,
      relativeTime: candidate.time / fastest.time,
      description: describeCandidate(candidate),
      isChosen: candidate === chosen,
    }));
  if (budgetBytes === undefined) return { plans };
  const peakOf = (size: number) => planner.smallPeakAt(size, smallest.strategy);
  return {
    plans,
    budget: {
      bytes: budgetBytes,
      fewestRanks: await planner.fewestRanks(budgetBytes),
      largestBatchSize: await largestSize(peakOf, { firstSize: batchSize, baseBytes, budgetBytes }),
    },
  };
}
