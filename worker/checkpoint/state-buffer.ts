import type { Floats } from '../engine/tensor.ts';
import type { HostTensor, StateTensor, TensorSpec } from '../graph/saved-model.ts';
import { heldElements, sharded } from './shards.ts';
import type { TrainingState } from './state.ts';

export interface StateLayout<T extends TensorSpec = TensorSpec> {
  tensors: readonly T[];
  frozen?: readonly T[];
}

/** Up to this size, copying or hashing a training state is so fast that using another thread does not pay off. */
export const smallStateBytes = 16 << 20;

export function allTensors<T extends TensorSpec>({ tensors, frozen = [] }: StateLayout<T>): T[] {
  return [...tensors, ...frozen];
}

/** The total size of the tensors in float32. For a sharded tensor, only this rank's shard counts. */
export function totalBytes(tensors: readonly TensorSpec[]): number {
  return tensors.reduce((sum, tensor) => sum + 4 * heldElements(tensor), 0);
}

/** Omits the optimizer's state tensors (slots), which are named `<variable>/<slot>`. */
export function withoutSlots<T extends TensorSpec>(tensors: readonly T[]): T[] {
  const names = new Set(tensors.map(({ name }) => name));
  return tensors.filter(({ name }) => !names.has(name.slice(0, Math.max(0, name.lastIndexOf('/')))));
}

/** The number of shards per sharded tensor, or undefined if every tensor is replicated. */
export function shardCount(layout: StateLayout): number | undefined {
  return sharded(allTensors(layout))[0]?.shard?.count;
}

export function hasShardedWeights(layout: StateLayout): boolean {
  return sharded(withoutSlots(allTensors(layout))).length > 0;
}

/** Allocates a rank's training state in zeroed shared memory. A page becomes resident only when it is written. */
export function allocateState(layout: StateLayout): TrainingState {
  const buffer = new SharedArrayBuffer(totalBytes(allTensors(layout)));
  let offset = 0;
  const allocate = (tensor: TensorSpec): StateTensor => {
    const data = new Float32Array(buffer, offset, heldElements(tensor));
    offset += data.byteLength;
    return { ...specOf(tensor), data };
  };
  return { step: 0, ...mapTensors(layout, allocate) };
}

export function specOf({ name, shape, shard }: TensorSpec): TensorSpec {
  return { name, shape, ...(shard && { shard }) };
}

export function mapTensors<T extends TensorSpec, U extends TensorSpec>(
  { tensors, frozen }: StateLayout<T>,
  convert: (tensor: T) => U,
): StateLayout<U> {
  return { tensors: tensors.map(convert), ...(frozen && { frozen: frozen.map(convert) }) };
}

/** The most bytes to hash, read or write in one call. It is far below Node's limit of 2 GiB. */
export const chunkBytes = 16 << 20;

/** Checksums cover blocks of this size, so that a part of a tensor can be verified without reading all of it. */
export const blockBytes = 8 << 20;

export function byteChunks({ buffer, byteOffset, byteLength }: Floats, maxBytes = chunkBytes): Uint8Array[] {
  return Array.from({ length: Math.ceil(byteLength / maxBytes) }, (_, index) => {
    const at = index * maxBytes;
    return new Uint8Array(buffer, byteOffset + at, Math.min(maxBytes, byteLength - at));
  });
}

/**
 * A tensor to send to another thread. It holds a raw buffer instead of a typed array, because postMessage truncates a
 * typed array's offset and length to 32 bits.
 */
export interface PackedTensor extends TensorSpec {
  buffer: ArrayBufferLike;
  byteOffset: number;
  isBfloat16: boolean;
}

export function packTensor({ data, ...spec }: HostTensor): PackedTensor {
  return { ...specOf(spec), buffer: data.buffer, byteOffset: data.byteOffset, isBfloat16: data instanceof Uint16Array };
}

export function unpackTensor({ buffer, byteOffset, isBfloat16, ...spec }: PackedTensor): HostTensor {
  return { ...spec, data: floatsIn(buffer, byteOffset, heldElements(spec), isBfloat16) };
}

export function floatsIn(buffer: ArrayBufferLike, byteOffset: number, length: number, isBfloat16: boolean): Floats {
  return isBfloat16 ? new Uint16Array(buffer, byteOffset, length) : new Float32Array(buffer, byteOffset, length);
}
