import { rangeOf } from '../shards.ts';
import type { TrainingState } from '../state.ts';
import { allTensors, mapTensors, type StateLayout } from '../state-buffer.ts';

/** Returns views of the shards that `layout` assigns to this rank. A tensor that is already a shard is unchanged. */
export function takeShards(state: TrainingState, layout: StateLayout): TrainingState {
  const shards = new Map(allTensors(layout).map(({ name, shard }) => [name, shard]));
  const held = mapTensors(state, (tensor) => {
    const shard = shards.get(tensor.name);
    if (shard === undefined || tensor.shard !== undefined) return tensor;
    const { first, end } = rangeOf({ ...tensor, shard });
    return { ...tensor, shard, data: tensor.data.subarray(first, end) };
  });
  return { ...state, ...held };
}
