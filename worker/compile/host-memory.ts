import { feedSpecs } from '../data/batch.ts';
import { queueSize } from '../data/queue.ts';
import type { Graph } from '../graph/graph.ts';
import type { OptimizerOptions } from '../program/define.ts';
import type { CountPlan } from './plan-counts.ts';

/** Allowance for Node.js, its threads and the engine's libraries. On a GPU they include CUDA and XLA's compiler. */
const runtimeBytes = { cpu: 2 ** 30, gpu: 6 * 2 ** 30 };

interface RankMemory {
  device: 'cpu' | 'gpu';
  /** Predicted peak of the engine. */
  peakBytes: number;
  /** This rank's share. */
  stateBytes: number;
  /** The in-memory snapshot (ADR 26). At most two ranks hold one, but all pods have the same request. */
  snapshotBytes: number;
  /** The one whole tensor that rank 0 holds while it exports sharded weights. */
  exportBytes: number;
  /** Of the all-reduce, or 0 for a single rank. */
  gradientBytes: number;
  readAheadBytes: number;
}

/** Host memory to request for one rank. It excludes what the program allocates itself, such as a dataset. */
export function hostMemoryBytes({
  device,
  peakBytes,
  stateBytes,
  snapshotBytes,
  exportBytes,
  gradientBytes,
  readAheadBytes,
}: RankMemory): number {
  return (
    runtimeBytes[device] +
    stateBytes +
    snapshotBytes +
    exportBytes +
    readAheadBytes +
    (device === 'cpu' ? peakBytes + gradientBytes : 0)
  );
}

/** The prefetch queue, and the two accumulation windows that are held to count the loss terms ahead. */
export function readAheadBytes(planned: {
  graph: Graph;
  counts: CountPlan | undefined;
  optimizer: OptimizerOptions;
}): number {
  const { slots, bytes } = queueSize(feedSpecs(planned.graph));
  const heldBatches = planned.counts === undefined ? 0 : 2 * (planned.optimizer.gradientAccumulationSteps ?? 1);
  return bytes + (heldBatches * bytes) / slots;
}
