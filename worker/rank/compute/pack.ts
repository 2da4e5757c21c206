import {
  mapTensors,
  type PackedTensor,
  packTensor,
  type StateLayout,
  unpackTensor,
} from '../../checkpoint/state-buffer.ts';
import type { HostTensor } from '../../graph/saved-model.ts';

/**
 * Converts a message's tensors to {@link PackedTensor}s, which hold raw buffers instead of typed arrays. This is needed
 * because postMessage truncates the length of a typed array to 32 bits.
 */
export function packMessage(message: { kind: string; state?: StateLayout<HostTensor> }): object {
  const { state, ...rest } = message;
  return state === undefined ? message : { ...rest, packedState: { ...state, ...mapTensors(state, packTensor) } };
}

export function unpackMessage<T extends object>(message: T): T {
  const { packedState, ...rest } = message as { packedState?: StateLayout<PackedTensor> };
  if (packedState === undefined) return message;
  return { ...rest, state: { ...packedState, ...mapTensors(packedState, unpackTensor) } } as T;
}
