import { peakBytes, plannedPeakBytes } from '../compile/budget/peak.ts';
import { hostBytes, parameterCount, planTraining, readAheadBytes } from '../compile/build.ts';
import type { PlanTarget } from '../compile/plan-target.ts';
import { Planner } from '../compile/planner.ts';
import { elementsOf } from '../engine/tensor.ts';
import { formatBytes } from '../format.ts';
import { stockPeakBytes } from '../graph/stock/stock.ts';
import { describeEvent } from '../memory/explain.ts';
import { plannedReuse } from '../memory/planned-reuse.ts';
import { quantizedShapes } from '../program/pretrained.ts';
import { predictTradeOff } from './trade-off.ts';

export type Planned = Awaited<ReturnType<typeof planTraining>>;

/**
 * Plans a step and predicts its memory. Throws the same errors as buildTraining.
 * @param check called with the plan, instead of searching for its alternatives
 */
export async function predictMemory(
  request: Parameters<typeof planTraining>[0],
  target: PlanTarget,
  check?: (planned: Planned) => Promise<void>,
) {
  const planner = await Planner.trace(request, target);
  const planned = await planTraining(request, target, planner);
  const { graph, plan, optimizerCosts } = planned;
  await check?.(planned);
  const moreBytes = plannedPeakBytes(planned) - plan.peak.bytes;
  const { allocatedBytes, plannedBytes } = plannedReuse(graph, plan.steady.events);
  const quantized = quantizedShapes(planned.model.pretrained);
  return {
    parameters: parameterCount(planned.captured),
    frozenParameters: (planned.initializers.frozen ?? []).reduce(
      (sum, { name, shape }) => sum + elementsOf(quantized.get(name) ?? shape),
      0,
    ),
    layers: graph.layerCount,
    peakBytes: peakBytes(planned),
    baseBytes: plan.baseBytes,
    peakAt:
      moreBytes > 0
        ? `validation, which needs ${formatBytes(moreBytes)} more than a step`
        : describeEvent(graph, plan.steady.events[plan.peak.event]),
    hostBytes: hostBytes(planned, request.ranks?.worldSize ?? 1),
    readAheadBytes: readAheadBytes(planned),
    allocatedBytes,
    reusedBytes: plannedBytes,
    sharding: planned.sharding.kind,
    choices: planned.notes,
    optimizerCosts,
    stockPeakBytes: await stockPeakBytes(request),
    ...(check === undefined && { tradeOff: await predictTradeOff(planner, planned, request) }),
  };
}
