import type { ConvolutionChoices } from './convolutions.ts';
import type { DeviceAllReduce } from './device-all-reduce.ts';
import type { Diagnostics } from './diagnostics.ts';
import type { KernelCall } from './kernel-call.ts';
import type { DType, Handle, HostData } from './tensor.ts';
import type { Transfer, Transfers } from './transfers.ts';
import type { Uniform } from './uniform.ts';
import type { Updates } from './updates.ts';

/** `wasm`, `cpu` and `node` are backends of TensorFlow.js, `native` is libtensorflow. Only `native` computes on GPUs. */
export type EngineName = 'wasm' | 'cpu' | 'node' | 'native';

export interface EngineSettings {
  device: 'cpu' | 'gpu';
  /** tf32: matrix products and convolutions on a GPU round their factors to 10 bits of mantissa, and add in float32. */
  precision: 'float32' | 'tf32';
}

export const hostFloat32: EngineSettings = { device: 'cpu', precision: 'float32' };

/**
 * Computes with tensors. Nothing is collected: a tensor lives until {@link Engine.free}, and the memory plan decides when that is.
 * An engine belongs to one thread. Every call may throw {@link EngineError}.
 */
export interface Engine extends Updates, Diagnostics {
  readonly name: EngineName;
  /** Only on a GPU, where copies to the host take their time. */
  readonly transfers?: Transfers | undefined;
  /** Only on a GPU. */
  readonly convolutions?: ConvolutionChoices | undefined;
  /** Adds gradients over the ranks from GPU to GPU. Without it the host adds them. */
  readonly exchange?: DeviceAllReduce | undefined;
  /** A new tensor with a copy of `data`, which is row-major. */
  upload(data: HostData, shape: readonly number[], dtype: DType): Handle;
  /** A new float32 tensor of random numbers, the same on all engines. */
  uniform(shape: readonly number[], uniform: Uniform): Handle;
  /** A new float32 tensor of one axis with undefined contents. */
  empty(elements: number): Handle;
  /** Runs a kernel. Returns new tensors; those of Reshape, Identity, ExpandDims and a Cast to the same type share the buffer of the input. */
  run(call: KernelCall, inputs: Readonly<Record<string, Handle | readonly Handle[]>>): Handle[];
  /** Ends a handle. The buffer is released with its last handle. */
  free(handle: Handle): void;
  /** A copy of the contents. Waits for the device. */
  read(handle: Handle): HostData;
  /**
   * Copies elements of a float32 tensor, from `first` on, until `target` is full. `target` may be shared memory.
   *
   * With {@link transfers}, the copy may arrive after this call has returned. Until then the tensor must not be changed in place. It may be
   * freed, but then the GPU finishes the copy before it goes on.
   */
  send(handle: Handle, target: Float32Array, first?: number): Transfer;
  /** Most bytes that `run(call)` will hold besides its inputs: its outputs, and what the kernel needs while it runs. */
  runBytes(call: KernelCall, shapes: (tensor: number) => { shape: readonly number[]; dtype: DType }): number;
  /** Gives memory back that no tensor uses, such as what measuring algorithms took. Nothing may be on its way. */
  trim?(): void;
  dispose(): void;
}

export type EngineErrorCode = 'kernelMissing' | 'outOfMemory' | 'engineMissing' | 'kernelFailed';

/** A kernel or the engine itself has failed. The message says what to do. */
export class EngineError extends Error {
  override readonly name = 'EngineError';
  readonly code: EngineErrorCode;
  readonly retryable: boolean;
  constructor(code: EngineErrorCode, message: string, options: { retryable?: boolean; cause?: unknown } = {}) {
    super(message, { cause: options.cause });
    this.code = code;
    this.retryable = options.retryable ?? code === 'outOfMemory';
  }
}
