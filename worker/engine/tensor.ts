/** Element type of a tensor. A bool takes one byte, the others four. */
export type DType = 'float32' | 'int32' | 'bool';

/** Elements of a tensor on the host, row-major, in the array type of its {@link DType}. */
export type HostData = Float32Array | Int32Array | Uint8Array;

/** A tensor in the memory of an engine. Handles with the same `buffer` share their memory. */
export interface Handle {
  readonly buffer: object;
  readonly shape: readonly number[];
  readonly dtype: DType;
  /** Private to the engine. */
  readonly ref: unknown;
}

export function elementsOf(shape: readonly number[]): number {
  return shape.reduce((product, size) => product * size, 1);
}

/** Takes a string so that it also accepts TensorFlow.js dtypes. */
export function bytesPerElement(dtype: string): number {
  return dtype === 'bool' ? 1 : 4;
}

export function allFinite(values: HostData): boolean {
  for (let i = 0; i < values.length; i++) if (!Number.isFinite(values[i])) return false;
  return true;
}
