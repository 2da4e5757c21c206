import { maxWaitedShare, networkAdvice } from '../communication/schedule/advice.ts';
import { assumedConstants } from '../communication/schedule/cost.ts';
import { fewerPods, fewestRanks, largestBatchSize, withInt4 } from '../compile/alternatives.ts';
import { type Candidate, describeCandidate, updateSeconds } from '../compile/budget/estimate.ts';
import type { Strategy } from '../compile/budget/strategy.ts';
import type { PlannedTraining } from '../compile/build.ts';
import type { Planner } from '../compile/planner.ts';
import { timeOfUpdate } from '../compile/update-operations.ts';
import type { Forecast, TradeOff } from './prediction.ts';

/** Memory limits a job whose plan takes this much longer to compute than the fastest plan would. */
const minMemorySlowdown = 1.1;

/** Predicts how fast a planned job runs on its machine, and what limits it. */
export async function forecast(planner: Planner, planned: PlannedTraining): Promise<Forecast> {
  const { machine, search, target, request } = planner;
  const { worldSize, ranksPerPod, link, device, deviceBytes } = machine;
  const { update, strategy, optimizer } = planned;
  const time = timeOfUpdate([{ weight: 1, update }], machine);
  const chosen = { ...(await search.estimate(strategy))!, ...time };
  const fastest = await search.choose(Infinity);
  const seconds = updateSeconds(time);

  let limit: Forecast['limit'] = 'computation';
  if (time.computeSeconds > minMemorySlowdown * fastest.computeSeconds) limit = 'memory';
  if (time.exposedSeconds > maxWaitedShare * seconds) limit = worldSize > ranksPerPod ? 'network' : 'linksWithinNode';
  const constants = assumedConstants(link, ranksPerPod, device);
  const inputs = { ...update, worldSize, ranksPerHost: ranksPerPod, constants, device };
  // The estimate of a quantized plan replaces the advice's rule of thumb.
  const remedies = { bfloat16: target.compiler !== undefined };
  return {
    ...time,
    gradientAccumulationSteps: optimizer.gradientAccumulationSteps ?? 1,
    limit,
    bitsPerSecond: link.bitsPerSecond,
    isBandwidthAssumed: (request.link?.bitsPerSecond ?? request.bitsPerSecond) === undefined,
    advice: networkAdvice(update.operations, { ...inputs, order: 'Priority', algorithm: 'Auto' }, remedies),
    fewerPods: limit === 'network' ? await fewerPods(planner, chosen) : undefined,
    withInt4: limit === 'network' ? await withInt4(planner, chosen) : undefined,
    strategy: describeCandidate(chosen),
    budgetBytes: deviceBytes < Infinity ? deviceBytes : undefined,
    podMemoryBytes: request.pod?.memoryBytes,
  };
}

/** Estimates the plans between the fastest and the smallest, and the largest batch within the budget. */
export async function predictTradeOff(planner: Planner, strategy: Strategy): Promise<TradeOff> {
  const { deviceBytes: budgetBytes } = planner.machine;
  const front = await planner.search.paretoFront(budgetBytes);
  const chosen = (await planner.search.estimate(strategy)) as Candidate;
  const plans = [...new Set([...front, chosen])]
    .sort((a, b) => b.deviceBytes - a.deviceBytes)
    .map((candidate) => ({
      peakBytes: candidate.deviceBytes,
      relativeTime: updateSeconds(candidate) / updateSeconds(front[0]!),
      description: describeCandidate(candidate),
      isChosen: candidate === chosen,
    }));
  if (budgetBytes === Infinity) return { plans };
  const limits = { fewestRanks: await fewestRanks(planner), largestBatchSize: await largestBatchSize(planner) };
  return { plans, budget: { bytes: budgetBytes, ...limits } };
}
