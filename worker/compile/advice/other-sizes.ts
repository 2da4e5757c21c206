import { maxReplicas } from '@hayate/crds/workers.ts';
import { fillsEveryRank, paddingOfStep } from '@hayate/crds/world-size.ts';
import type { Doublings } from '../../communication/schedule/advice.ts';
import { canRun } from '../budget/estimate.ts';
import { usesLastResorts } from '../budget/last-resorts.ts';
import { clampedTo } from '../budget/techniques.ts';
import type { Planner } from '../planner.ts';
import type { Strategy } from '../strategy.ts';

/*
 * Decides whether a job could run with another number of pods or another batch size. Advice must not predict the speed
 * of a size that Hayate would then refuse.
 */

/** Returns a planner for the job at another size. Undefined if the API or the model refuses that size. */
export async function plannerAtSize(
  planner: Planner,
  { pods, globalBatchSize }: { pods: number; globalBatchSize: number },
): Promise<Planner | undefined> {
  if (!isValidSize(planner, pods, globalBatchSize)) return undefined;
  const { ranksPerPod } = planner.machine;
  return await planner.resized({ worldSize: pods * ranksPerPod, ranksPerPod }, globalBatchSize);
}

/** Checks both doublings as `hayate plan` would check them. This may trace the model and search for a plan again. */
export async function checkedDoublings(planner: Planner, chosen: Strategy): Promise<Doublings> {
  const { pods, globalBatchSize } = sizeOf(planner);
  // With more nodes, each rank has fewer samples and smaller shards, so its memory needs no check.
  const withMoreNodes = await plannerAtSize(planner, { pods: 2 * pods, globalBatchSize });
  const withLargerBatch = await plannerAtSize(planner, { pods, globalBatchSize: 2 * globalBatchSize });
  const microBatchSize = planner.builder.microBatchSizeOf(chosen);
  return {
    nodes: withMoreNodes !== undefined,
    batch: withLargerBatch !== undefined && (await fitsLargerBatch(withLargerBatch, chosen, microBatchSize)),
  };
}

/**
 * Judges both doublings from the existing trace, because a worker must not spend its startup on advice. Assumes that a
 * model that cannot be split into micro-batches has no memory for twice its batch.
 */
export function expectedDoublings(planner: Planner): Doublings {
  const { request, machine, traces } = planner;
  const { pods, globalBatchSize } = sizeOf(planner);
  const canSplit = traces.training.splitObstacle === undefined;
  const needsPadding = paddingOfStep(globalBatchSize, 2 * machine.worldSize, request.microBatchSize) > 0;
  return {
    nodes: isValidSize(planner, 2 * pods, globalBatchSize) && (canSplit || !needsPadding),
    batch: canSplit || request.microBatchSize !== undefined || machine.deviceBytes === Infinity,
  };
}

export function sizeOf({ request, machine }: Planner): { pods: number; globalBatchSize: number } {
  const { batchSize, paddingSamples = 0 } = request;
  const { worldSize, ranksPerPod } = machine;
  return { pods: worldSize / ranksPerPod, globalBatchSize: batchSize * worldSize - paddingSamples };
}

function isValidSize({ request, machine }: Planner, pods: number, globalBatchSize: number): boolean {
  return pods <= maxReplicas && fillsEveryRank(globalBatchSize, pods * machine.ranksPerPod, request.microBatchSize);
}

async function fitsLargerBatch(
  { search, builder, machine }: Planner,
  chosen: Strategy,
  microBatchSize: number,
): Promise<boolean> {
  if (machine.deviceBytes === Infinity) return true;
  // The same plan with twice the micro-batches usually fits, and one estimate is much faster than a search.
  const alike = builder.withMicroBatchSize(chosen, microBatchSize);
  const samePlan = await search.estimate(clampedTo(search.spaceOf(alike), alike));
  if (samePlan !== undefined && canRun(samePlan, machine)) return true;
  return canRun(await search.choose(machine.deviceBytes, usesLastResorts(chosen)), machine);
}
