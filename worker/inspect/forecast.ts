import { maxWaitedShare, networkAdvice } from '../communication/schedule/advice.ts';
import { compareSchedules, withoutOverlap } from '../communication/schedule/comparison.ts';
import { planAllReduce } from '../communication/schedule/plan.ts';
import { scaled } from '../communication/schedule/predict-step.ts';
import { fewerPods, fewestRanks, withInt4 } from '../compile/advice/alternatives.ts';
import { checkedDoublings } from '../compile/advice/other-sizes.ts';
import { type Candidate, unmetConstraints, updateSeconds } from '../compile/budget/estimate.ts';
import { describeCandidate } from '../compile/budget/techniques.ts';
import type { PlannedTraining } from '../compile/build.ts';
import type { Planner } from '../compile/planner.ts';
import type { Strategy } from '../compile/strategy.ts';
import { assumedAllReduce, timeOfUpdate } from '../compile/update-operations.ts';
import { DryRunError, type Forecast, type Scaling, type ScalingOptions, type TradeOff } from './prediction.ts';

/** A job counts as limited by memory if unlimited memory would speed up its computation by more than this factor. */
const minMemorySlowdown = 1.1;

/** @param minPods the job's `workers.minReplicas`, if it has one */
export async function forecast(planner: Planner, planned: PlannedTraining, minPods?: number): Promise<Forecast> {
  const { machine, search, target, request } = planner;
  const { worldSize, ranksPerPod, link, deviceBytes } = machine;
  const { update, strategy } = planned;
  const time = timeOfUpdate([{ weight: 1, update }], machine, request.order);
  const chosen = { ...(await search.estimate(strategy))!, ...time };
  const fastest = await search.choose(Infinity);
  const seconds = updateSeconds(time);

  let limit: Forecast['limit'] = 'computation';
  if (time.computeSeconds > minMemorySlowdown * fastest.computeSeconds) limit = 'memory';
  if (time.exposedSeconds > maxWaitedShare * seconds) limit = worldSize > ranksPerPod ? 'network' : 'linksWithinNode';
  const inputs = assumedAllReduce(update, machine, request.order);
  const communicates = worldSize > 1 && !request.onlyEvaluates;
  // Do not let `networkAdvice` suggest Int4 quantization. `withInt4` below estimates its effect from a real plan.
  const remedies = { bfloat16: target.compiler !== undefined };
  return {
    ...time,
    limit,
    bitsPerSecond: link.bitsPerSecond,
    isBandwidthAssumed: (request.link?.bitsPerSecond ?? request.bitsPerSecond) === undefined,
    schedule: communicates
      ? compareSchedules(update.operations, planAllReduce(inputs), inputs.constants, planned.orderObstacle)
      : undefined,
    advice:
      limit === 'network'
        ? networkAdvice(update.operations, inputs, remedies, await checkedDoublings(planner, strategy))
        : undefined,
    fewerPods: limit === 'network' ? await fewerPods(planner, chosen, minPods) : undefined,
    withInt4: limit === 'network' ? await withInt4(planner, chosen) : undefined,
    strategy: describeCandidate(chosen),
    budgetBytes: deviceBytes < Infinity ? deviceBytes : undefined,
    podMemoryBytes: request.pod?.memoryBytes,
  };
}

/**
 * Plans the job for each world size, as its workers would.
 * @throws DryRunError if a world size needs several nodes but is not a multiple of the ranks per node
 */
export async function predictScaling(planner: Planner, own: Forecast, options: ScalingOptions): Promise<Scaling> {
  const { worldSizes, ranksPerNode = planner.machine.ranksPerPod, stepSeconds } = options;
  const computeFactor = stepSeconds === undefined ? 1 : stepSeconds / own.computeSeconds;
  const worlds = await Array.fromAsync(worldSizes, async (worldSize) => {
    if (worldSize > ranksPerNode && worldSize % ranksPerNode > 0)
      throw new DryRunError(`a world size of ${worldSize} does not fill nodes of ${ranksPerNode} ranks`);
    const ranks = { worldSize, ranksPerPod: Math.min(worldSize, ranksPerNode) };
    const { search, estimator, machine, request } = planner.with({ ranks });
    const { strategy, deviceBytes } = await search.choose(machine.deviceBytes);
    const terms = (await estimator.updates(strategy)).map(({ weight, update }) => ({
      weight,
      update: { ...update, operations: scaled(update.operations, computeFactor) },
    }));
    const time = timeOfUpdate(terms, machine, request.order);
    const serialTerms = terms.map(({ weight, update }) => ({
      weight,
      update: { ...update, operations: withoutOverlap(update.operations) },
    }));
    const samplesPerSecond = (worldSize * request.batchSize) / updateSeconds(time);
    return {
      worldSize,
      ...time,
      fifoSeconds: strategy.sharding === 'None' ? updateSeconds(timeOfUpdate(terms, machine, 'FIFO')) : undefined,
      withoutOverlapSeconds: updateSeconds(timeOfUpdate(serialTerms, machine, 'FIFO')),
      samplesPerSecond,
      sharding: strategy.sharding,
      fits: deviceBytes <= machine.deviceBytes,
    };
  });
  return { isMeasured: stepSeconds !== undefined, ranksPerNode, worlds };
}

/** Estimates the plans that trade speed for memory, and the fewest ranks that meet the memory budget. */
export async function predictTradeOff(planner: Planner, strategy: Strategy): Promise<TradeOff> {
  const { deviceBytes: budgetBytes } = planner.machine;
  const front = await planner.search.paretoFront(budgetBytes);
  const chosen = (await planner.search.estimate(strategy)) as Candidate;
  const describe = (candidate: Candidate) => {
    const lacksStorage = unmetConstraints(candidate, planner.machine).includes('sharedStorage');
    return `${describeCandidate(candidate)}${lacksStorage ? '; needs shared storage' : ''}`;
  };
  const plans = [...new Set([...front, chosen])]
    .sort((a, b) => b.deviceBytes - a.deviceBytes)
    .map((candidate) => ({
      peakBytes: candidate.deviceBytes,
      relativeTime: updateSeconds(candidate) / updateSeconds(front[0]!),
      description: describe(candidate),
      isChosen: candidate === chosen,
    }));
  if (budgetBytes === Infinity) return { plans };
  return { plans, budget: { bytes: budgetBytes, fewestRanks: await fewestRanks(planner) } };
}
