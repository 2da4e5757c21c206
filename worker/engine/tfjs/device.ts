import type { KernelBackend, TensorInfo } from '@tensorflow/tfjs-core';
import type { ByteMeter } from '../byte-meter.ts';
import type { DType, HostData } from '../tensor.ts';

export type KernelInputs = Readonly<Record<string, TensorInfo | readonly TensorInfo[] | undefined>>;

/** A backend of TensorFlow.js as our own kernels use it: every buffer is counted, and its memory can be read and written without copies. */
export interface Device {
  readonly name: 'wasm' | 'cpu' | 'node';
  readonly backend: KernelBackend;
  readonly meter: ByteMeter;
  /** If false, only shapes and bytes are tracked: a kernel allocates as always, and must neither read nor write contents. */
  readonly computes: boolean;
  /** A new buffer. Its contents are undefined unless `values` are given. */
  make(shape: readonly number[], dtype: DType, values?: HostData): TensorInfo;
  /** The memory of the buffer itself, not a copy. Valid until the next allocation. */
  view(info: TensorInfo): HostData;
  /** Where the buffer begins. Undefined if the backend has no addresses. */
  addressOf(info: TensorInfo): number | undefined;
  /** Adds a reference to the buffer. */
  retain(info: TensorInfo): void;
  /** Removes a reference. Without any, the buffer is freed. */
  release(info: TensorInfo): void;
  /** Runs `body` with a part of a tensor, from element `start` on, as a tensor of its own. Nothing is copied. */
  withPart<T>(info: TensorInfo, start: number, shape: readonly number[], body: (part: TensorInfo) => T): T;
  /**
   * Runs `body` with a tensor that is the right factor of a matrix product. XNNPACK, which multiplies, keeps a packed copy of each right factor
   * under the tensor's id, and does not notice that a reshaped tensor has another shape. So such a tensor gets an id of its own here.
   */
  withFactor<T>(info: TensorInfo, body: (factor: TensorInfo) => T): T;
  /** To be called after writing to a buffer that kernels have used: what the backend has derived from the old contents is dropped. */
  touched(info: TensorInfo): void;
  /** Calls a kernel of TensorFlow.js with these inputs. Only for backends that want them in another form. */
  give?<T>(inputs: KernelInputs, kernel: (inputs: KernelInputs) => T): T;
}

/** {@link Device.view} of a float32 tensor. */
export function floats(device: Device, info: TensorInfo): Float32Array {
  return device.view(info) as Float32Array;
}

/** The same buffer with another shape. Adds no reference. */
export function reshaped(info: TensorInfo, shape: readonly number[]): TensorInfo {
  return { dataId: info.dataId, shape: [...shape], dtype: info.dtype };
}
