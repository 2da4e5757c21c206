import { hostBytes, parameterCount, peakBytes, plannedPeakBytes, planTraining } from '../compile/build.ts';
import { readAheadBytes } from '../compile/host-memory.ts';
import type { PlanTarget } from '../compile/plan-target.ts';
import { formatBytes } from '../format.ts';
import { stockPeakBytes } from '../graph/stock/stock.ts';
import { describeEvent } from '../memory/explain.ts';
import { plannedReuse } from '../memory/planned-reuse.ts';
import type { Prediction } from './prediction.ts';

type MemoryPrediction = Pick<
  Prediction,
  | 'parameters'
  | 'layers'
  | 'peakBytes'
  | 'baseBytes'
  | 'peakAt'
  | 'hostBytes'
  | 'readAheadBytes'
  | 'allocatedBytes'
  | 'reusedBytes'
  | 'choices'
  | 'optimizerCosts'
  | 'stockPeakBytes'
>;

export type Planned = Awaited<ReturnType<typeof planTraining>>;

/**
 * Plans a step and predicts its memory. `check` is called with the plan. Throws the same errors as buildTraining.
 */
export async function predictMemory(
  request: Parameters<typeof planTraining>[0],
  target: PlanTarget,
  check: (planned: Planned) => Promise<void> = async () => {},
): Promise<MemoryPrediction> {
  const planned = await planTraining(request, target);
  const { graph, plan, optimizerCosts } = planned;
  await check(planned);
  const moreBytes = plannedPeakBytes(planned) - plan.peak.bytes;
  const { allocatedBytes, plannedBytes } = plannedReuse(graph, plan.steady.events);
  return {
    parameters: parameterCount(planned.captured),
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
    choices: planned.notes,
    optimizerCosts,
    stockPeakBytes: await stockPeakBytes(request),
  };
}
