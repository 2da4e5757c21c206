import { rangeOf } from '../checkpoint/shards.ts';
import type { TrainingState } from '../checkpoint/state.ts';
import { allTensors, mapTensors, type StateLayout, specOf, withoutSlots } from '../checkpoint/state-buffer.ts';
import { runTasks } from '../checkpoint/tasks/pool.ts';
import { type Initialization, initializeTensor } from '../engine/fill.ts';
import { initializationOf } from '../engine/tfjs/large-weights.ts';
import { slotNamesOf } from '../engine/updates.ts';
import { type CapturedTraining } from '../graph/capture.ts';
import type { Variable } from '../graph/graph.ts';
import type { TensorSpec } from '../graph/saved-model.ts';
import type { OptimizerOptions } from '../program/define.ts';
import type { PlannedSharding } from './planned-sharding.ts';

/** Describes the tensors of the initial training state without allocating them. */
export type StateInitializers = StateLayout<TensorSpec & { initialization: Initialization }>;

export function stateInitializers(
  { graph, initial, described }: CapturedTraining,
  optimizer: OptimizerOptions,
): StateInitializers {
  const slotValue = optimizer.kind === 'adagrad' ? (optimizer.initialAccumulatorValue ?? 0.1) : 0;
  const tensors = graph.variables.flatMap((variable) =>
    tensorNames(variable, optimizer).map((name, slot) => ({
      name,
      shape: variable.shape,
      initialization: slot === 0 ? initializationOf(initial[variable.index] as Float32Array) : slotValue,
    })),
  );
  const frozen = described.frozen.map(({ data, ...spec }) => ({ ...spec, initialization: initializationOf(data) }));
  const carried = described.model.pretrained?.carried?.map((spec) => ({ ...spec, initialization: 0 })) ?? [];
  return { tensors, frozen: [...frozen, ...carried] };
}

/**
 * The tensors and shards that a rank holds under a plan. This layout determines the state buffer, the initialization
 * and the contents of checkpoints.
 */
export function stateLayout(
  { initializers, sharding }: { initializers: StateInitializers; sharding: PlannedSharding },
  { rank = 0 } = {},
): StateLayout {
  const { shards, frozenShards, weights } = sharding;
  const replicated = new Set(withoutSlots(allTensors(initializers)).filter(({ name }) => !weights.has(name)));
  const frozen = new Set(initializers.frozen);
  return mapTensors(initializers, (tensor) => {
    if (replicated.has(tensor)) return specOf(tensor);
    const count = frozen.has(tensor) ? frozenShards : shards;
    return specOf(count === 1 ? tensor : { ...tensor, shard: { index: rank % count, count } });
  });
}

/** Fills the tensors of `state` with their initial values, in parallel. Leaves the `skipped` tensors unchanged. */
export async function initializeState(
  initializers: StateInitializers,
  state: TrainingState,
  skipped: readonly string[] = [],
): Promise<void> {
  const pending = new Map(allTensors(initializers).map(({ name, initialization }) => [name, initialization]));
  for (const name of skipped) pending.delete(name);
  const fills = [];
  for (const tensor of allTensors(state)) {
    const fill = pending.get(tensor.name);
    if (typeof fill === 'function') initializeTensor(tensor.data, fill, rangeOf(tensor).first);
    else if (fill !== undefined) fills.push({ ...tensor, fill });
  }
  await runTasks(fills, ({ fill }) => ({ kind: 'fill', fill }));
}

/** The names of a variable's tensors in a checkpoint. Gradient accumulators are not saved, since they are zero then. */
export function tensorNames({ name, kind }: Variable, optimizer: OptimizerOptions): string[] {
  if (kind === 'accumulated') return [];
  return kind === 'averaged' ? [name] : [name, ...slotNamesOf(optimizer).map((slot) => `${name}/${slot}`)];
}
