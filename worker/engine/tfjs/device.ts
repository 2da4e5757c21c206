import type { KernelBackend, TensorInfo } from '@tensorflow/tfjs-core';
import type { ByteMeter } from '../byte-meter.ts';
import type { DType, HostData } from '../tensor.ts';

export type KernelInputs = Readonly<Record<string, TensorInfo | readonly TensorInfo[] | undefined>>;

/** The custom kernels' interface to a TensorFlow.js backend, with byte accounting and zero-copy buffer access. */
export interface Device {
  readonly name: 'wasm' | 'cpu' | 'node';
  readonly backend: KernelBackend;
  readonly meter: ByteMeter;
  /** False in a dry run: kernels allocate as usual, but must not read or write tensor data. */
  readonly computes: boolean;
  /** Allocates a buffer, which is uninitialized unless `values` is given. */
  allocate(shape: readonly number[], dtype: DType, values?: HostData): TensorInfo;
  /** Returns a zero-copy view, valid until the next allocation. */
  view(info: TensorInfo): HostData;
  /** Undefined if the backend does not expose addresses. */
  addressOf(info: TensorInfo): number | undefined;
  /** Adds a reference to the buffer. */
  retain(info: TensorInfo): void;
  /** Drops a reference, and frees the buffer if it was the last. */
  release(info: TensorInfo): void;
  /** Runs `body` with a zero-copy slice that starts at element `start`. */
  withSlice<T>(info: TensorInfo, start: number, shape: readonly number[], body: (part: TensorInfo) => T): T;
  /**
   * Runs `body` with a tensor that is safe as the right operand of a matmul. XNNPACK caches packed right operands by
   * tensor id and ignores reshapes, so a reshaped tensor gets a temporary id.
   */
  withMatmulOperand<T>(info: TensorInfo, body: (factor: TensorInfo) => T): T;
  /** Invalidates the backend's caches for a buffer. Call this after writing to it in place. */
  invalidate(info: TensorInfo): void;
  /** Converts the inputs and calls a TensorFlow.js kernel. Only needed if the backend expects another input type. */
  adaptInputs?<T>(inputs: KernelInputs, kernel: (inputs: KernelInputs) => T): T;
}

/** {@link Device.view} of a float32 tensor. */
export function floats(device: Device, info: TensorInfo): Float32Array {
  return device.view(info) as Float32Array;
}

/** Returns a view with a different shape, without adding a reference. */
export function reshaped(info: TensorInfo, shape: readonly number[]): TensorInfo {
  return { dataId: info.dataId, shape: [...shape], dtype: info.dtype };
}
