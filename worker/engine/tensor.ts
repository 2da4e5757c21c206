/** Element type of a tensor. A bool takes one byte, the others four. */
export type DType = 'float32' | 'int32' | 'bool';

/** Elements of a tensor on the host, row-major, in the array type of its {@link DType}. */
export type HostData = Float32Array | Int32Array | Uint8Array;

/** A Float32Array holds float32 values. A Uint16Array holds the bits of bfloat16 values. */
export type Floats = Float32Array | Uint16Array;

export function floatsLike<T extends Floats>(values: T, length: number): T {
  return (values instanceof Uint16Array ? new Uint16Array(length) : new Float32Array(length)) as T;
}

/** A tensor in the memory of an engine. Handles with the same `buffer` share their memory. */
export interface Handle {
  readonly buffer: object;
  readonly shape: readonly number[];
  readonly dtype: DType;
}

export function elementsOf(shape: readonly number[]): number {
  // The planner calls this millions of times, and a loop is several times faster than `reduce`.
  let product = 1;
  for (let axis = 0; axis < shape.length; axis++) product *= shape[axis]!;
  return product;
}

/** The size of a tensor. `dtype` is a string so that TensorFlow.js dtypes are accepted too. */
export function bytesOf({ shape, dtype }: { shape: readonly number[]; dtype: string }): number {
  return elementsOf(shape) * (dtype === 'bool' ? 1 : 4);
}

export const hostArrays = { float32: Float32Array, int32: Int32Array, bool: Uint8Array };

/** Converts `data` to the typed array for `dtype`, copying only if necessary. */
export function ofType(data: HostData, dtype: DType): HostData {
  return data instanceof hostArrays[dtype] ? data : new hostArrays[dtype](data);
}

const filledBuffers = new Map<number, WeakRef<ArrayBuffer>>();

/**
 * Returns `length` bytes that all equal `value`, for an upload. Do not modify the bytes: all callers share one buffer.
 * The buffer is shared because allocating a large array per tensor would trigger frequent full garbage collections.
 */
export function filledBytes(length: number, value: number): Uint8Array<ArrayBuffer> {
  let buffer = filledBuffers.get(value)?.deref();
  if (buffer === undefined || buffer.byteLength < length) {
    buffer = new ArrayBuffer(length);
    // Skip filling with zeros. A new buffer is already zero, and takes no physical memory until it is written.
    if (value !== 0) new Uint8Array(buffer).fill(value);
    filledBuffers.set(value, new WeakRef(buffer));
  }
  return new Uint8Array(buffer, 0, length);
}

/** Returns the float32 zeros of a tensor, for an upload. The caller must not modify them; see {@link filledBytes}. */
export function zerosOf(shape: readonly number[]): Float32Array {
  const elements = elementsOf(shape);
  return new Float32Array(filledBytes(4 * elements, 0).buffer, 0, elements);
}

export function allFinite(values: ArrayLike<number>): boolean {
  for (let i = 0; i < values.length; i++) if (!Number.isFinite(values[i])) return false;
  return true;
}
