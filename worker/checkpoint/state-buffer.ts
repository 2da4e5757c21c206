import { elementsOf } from '../engine/tensor.ts';
import type { StateTensor, TensorSpec } from '../graph/saved-model.ts';
import type { TrainingState } from './state.ts';

export interface StateLayout<T extends TensorSpec = TensorSpec> {
  tensors: readonly T[];
  frozen?: readonly T[];
}

/** Up to this size, a copy is negligible, and hashing takes less time than starting a thread. */
export const smallStateBytes = 16 << 20;

export function allTensors<T extends TensorSpec>({ tensors, frozen = [] }: StateLayout<T>): T[] {
  return [...tensors, ...frozen];
}

export function totalBytes(tensors: readonly TensorSpec[]): number {
  return tensors.reduce((sum, { shape }) => sum + 4 * elementsOf(shape), 0);
}

/** Omits the optimizer slots, which are named `<variable>/<slot>`. */
export function withoutSlots<T extends TensorSpec>(tensors: readonly T[]): T[] {
  const names = new Set(tensors.map(({ name }) => name));
  return tensors.filter(({ name }) => !names.has(name.slice(0, Math.max(0, name.lastIndexOf('/')))));
}

/** Allocates a rank's state buffer: zeroed shared memory, whose pages become resident when written. See ADR 24. */
export function allocateState(layout: StateLayout): TrainingState {
  const buffer = new SharedArrayBuffer(totalBytes(allTensors(layout)));
  let offset = 0;
  const allocate = ({ name, shape }: TensorSpec): StateTensor => {
    const data = new Float32Array(buffer, offset, elementsOf(shape));
    offset += data.byteLength;
    return { name, shape, data };
  };
  return { step: 0, ...mapTensors(layout, allocate) };
}

export function mapTensors<T extends TensorSpec, U extends TensorSpec>(
  { tensors, frozen }: StateLayout<T>,
  convert: (tensor: T) => U,
): StateLayout<U> {
  return { tensors: tensors.map(convert), ...(frozen && { frozen: frozen.map(convert) }) };
}

/** Far below the 2 GiB that Node's hashes, reads and writes accept. */
export const chunkBytes = 16 << 20;

/** Splits `data` into views of at most {@link chunkBytes}. */
export function byteChunks({ buffer, byteOffset, byteLength }: Float32Array): Uint8Array[] {
  return Array.from({ length: Math.ceil(byteLength / chunkBytes) }, (_, index) => {
    const at = index * chunkBytes;
    return new Uint8Array(buffer, byteOffset + at, Math.min(chunkBytes, byteLength - at));
  });
}

/** A tensor for postMessage, which truncates the offset and length of a typed array to 32 bits. */
export interface PackedTensor extends TensorSpec {
  buffer: ArrayBufferLike;
  byteOffset: number;
}

export function packTensor({ name, shape, data: { buffer, byteOffset } }: StateTensor): PackedTensor {
  return { name, shape, buffer, byteOffset };
}

export function unpackTensor({ name, shape, buffer, byteOffset }: PackedTensor): StateTensor {
  return { name, shape, data: new Float32Array(buffer, byteOffset, elementsOf(shape)) };
}
