import { nodeBytes, outputBytes, parameterCount, peakBytes, planTraining } from '../compile/build.ts';
import { feedSpecs } from '../data/batch.ts';
import { queueSize } from '../data/queue.ts';
import type { Engine } from '../engine/engine.ts';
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
 * Plans a step and predicts its memory. Without an engine, only kernel outputs are counted and `isOnGpu` selects the
 * device. `check` is called with the plan. Throws the same errors as buildTraining.
 */
export async function predictMemory(
  request: Parameters<typeof planTraining>[0],
  engine: Engine | undefined,
  isOnGpu: boolean,
  check: (planned: Planned) => Promise<void> = async () => {},
): Promise<MemoryPrediction> {
  const planned = await planTraining(
    request,
    engine === undefined ? outputBytes : (of) => nodeBytes(engine, of),
    engine === undefined ? isOnGpu : engine.allReduce !== undefined,
  );
  const { graph, plan, optimizerCosts } = planned;
  await check(planned);
  const moreBytes = peakBytes(planned) - plan.peak.bytes;
  const { allocatedBytes, plannedBytes } = plannedReuse(graph, plan.steady.events);
  return {
    parameters: parameterCount(graph),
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
    choices: [],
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
