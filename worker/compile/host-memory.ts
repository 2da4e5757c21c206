import { allTensors, hasShardedWeights, shardCount, totalBytes } from '../checkpoint/state-buffer.ts';
import { type Bucket, gradientBuckets } from '../communication/types.ts';
import { feedSpecs } from '../data/batch.ts';
import { queueSize } from '../data/queue.ts';
import type { Graph } from '../graph/graph.ts';
import type { OptimizerOptions } from '../program/define.ts';
import { communicationBytes } from './budget/peak.ts';
import { type StateInitializers, stateLayout } from './initial-state.ts';
import type { PlannedSharding } from './planned-sharding.ts';

/*
 * The host memory of a rank has three parts: its state, the buffers of its step and, on a CPU, the planned peak of its
 * engine. It excludes what the program allocates itself, such as a dataset.
 */

/** Allowance for Node.js, its threads and the engine's libraries. On a GPU they include CUDA and XLA's compiler. */
export const runtimeBytes = { cpu: 2 ** 30, gpu: 6 * 2 ** 30 };

interface State {
  initializers: StateInitializers;
  sharding: PlannedSharding;
  device: 'cpu' | 'gpu';
}

/** The runtime, the state buffer and its copies. */
export function stateHostBytes(state: State, worldSize: number): number {
  const layout = stateLayout(state);
  // At most two ranks hold the in-memory snapshot, but all pods have the same request.
  const snapshotBytes = worldSize === 1 || shardCount(layout) ? 0 : totalBytes(layout.tensors);
  // Rank 0 holds one whole tensor while it exports sharded weights.
  const largestBytes = allTensors(state.initializers).reduce((most, each) => Math.max(most, totalBytes([each])), 0);
  const exportBytes = hasShardedWeights(layout) ? largestBytes : 0;
  return runtimeBytes[state.device] + totalBytes(allTensors(layout)) + snapshotBytes + exportBytes;
}

interface Step {
  graph: Graph;
  buckets: readonly Bucket[];
  sharding: PlannedSharding;
  device: 'cpu' | 'gpu';
  optimizer: OptimizerOptions;
  /** Whether the counts of the loss terms are computed from the batches of the next window. */
  countsAhead: boolean;
}

/** The prefetched batches and, on a CPU, the buffers in which gradients are reduced. */
export function stepHostBytes(step: Step, worldSize: number): number {
  if (step.device === 'gpu' || worldSize === 1) return readAheadBytes(step);
  const allReducedBytes = gradientBuckets(step.buckets).reduce((sum, { elements }) => sum + 4 * elements, 0);
  return readAheadBytes(step) + (step.sharding.kind === 'None' ? allReducedBytes : communicationBytes(step.graph));
}

/** The prefetch queue, and the two accumulation windows that are held to count the loss terms ahead. */
export function readAheadBytes({ graph, optimizer, countsAhead }: Step): number {
  const { slots, bytes } = queueSize(feedSpecs(graph));
  const heldBatches = countsAhead ? 2 * (optimizer.gradientAccumulationSteps ?? 1) : 0;
  return bytes + (heldBatches * bytes) / slots;
}
