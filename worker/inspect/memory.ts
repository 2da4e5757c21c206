import { parameterCount, peakBytes, plannedPeakBytes, planTraining } from '../compile/build.ts';
import type { PlanTarget } from '../compile/plan-target.ts';
import { feedSpecs } from '../data/batch.ts';
import { queueSize } from '../data/queue.ts';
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
    readAheadBytes: readAheadBytes(planned),
    allocatedBytes,
    reusedBytes: plannedBytes,
    choices: planned.notes,
    optimizerCosts,
    stockPeakBytes: await stockPeakBytes(request),
  };
}

/** The prefetch queue, and the two accumulation windows that are held to count the loss terms ahead. */
function readAheadBytes({ graph, counts, optimizer }: Planned): number {
  const { slots, bytes } = queueSize(feedSpecs(graph));
  const heldBatches = counts === undefined ? 0 : 2 * (optimizer.gradientAccumulationSteps ?? 1);
  return bytes + (heldBatches * bytes) / slots;
}
