import { splitFrozen } from '../checkpoint/frozen.ts';
import { allTensors, hasShardedWeights, shardCount, totalBytes } from '../checkpoint/state-buffer.ts';
import { type Bucket, gradientBuckets } from '../communication/types.ts';
import { feedSpecs } from '../data/batch.ts';
import { queueSize } from '../data/queue.ts';
import type { Graph } from '../graph/graph.ts';
import type { OptimizerOptions } from '../program/define.ts';
import { planRounds, stagingBytes } from './base-weights.ts';
import { communicationBytes } from './budget/peak.ts';
import { type StateInitializers, stateLayout } from './initial-state.ts';
import type { Machine } from './machine.ts';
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
  baseWeights: ReadonlySet<string>;
}

/** The host memory for the runtime, the state buffer and its copies, and the staging of the base model's weights. */
export function stateHostBytes(state: State, { worldSize, ranksPerPod, device, precision }: Machine): number {
  const layout = stateLayout(state);
  const { stored, referenced } = splitFrozen(layout.frozen ?? [], [...state.baseWeights]);
  // At most two ranks hold the in-memory snapshot, but all pods have the same memory request, so all count it.
  const snapshotBytes = worldSize === 1 || shardCount(layout) ? 0 : totalBytes(layout.tensors);
  const typed = referenced.map((each) => ({ ...each, isBfloat16: precision === 'bfloat16' && each.shape.length > 1 }));
  // XLA copies what it sends to a GPU into page-locked memory.
  const loadBytes = (device === 'gpu' ? 2 : 1) * stagingBytes(planRounds(typed));
  // Only rank 0 holds a whole tensor while it exports sharded weights, so spread its size over the pod's ranks.
  const largestBytes = allTensors(state.initializers).reduce((most, each) => Math.max(most, totalBytes([each])), 0);
  const exportBytes = hasShardedWeights(layout) ? Math.ceil(largestBytes / ranksPerPod) : 0;
  const heldBytes = totalBytes([...layout.tensors, ...stored]);
  return runtimeBytes[device] + heldBytes + snapshotBytes + Math.max(loadBytes, exportBytes);
}

interface Step {
  graph: Graph;
  buckets: readonly Bucket[];
  sharding: PlannedSharding;
  device: 'cpu' | 'gpu';
  optimizer: OptimizerOptions;
  /** Whether batches are loaded one accumulation window early, to count their tokens. See step/loss-scales.ts. */
  countsAhead: boolean;
}

/** The host memory of a step: prefetched batches and, on a CPU, the buffers in which gradients are reduced. */
export function stepHostBytes(step: Step, worldSize: number): number {
  if (step.device === 'gpu' || worldSize === 1) return readAheadBytes(step);
  const allReducedBytes = gradientBuckets(step.buckets).reduce((sum, { elements }) => sum + 4 * elements, 0);
  return readAheadBytes(step) + (step.sharding.kind === 'None' ? allReducedBytes : communicationBytes(step.graph));
}

/** The host memory of the prefetch queue and, with `countsAhead`, of the batches of two accumulation windows. */
export function readAheadBytes({ graph, optimizer, countsAhead }: Step): number {
  const { slots, bytes } = queueSize(feedSpecs(graph));
  const heldBatches = countsAhead ? 2 * (optimizer.gradientAccumulationSteps ?? 1) : 0;
  return bytes + (heldBatches * bytes) / slots;
}
