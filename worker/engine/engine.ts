import type { Compiler } from './compiler.ts';
import type { DeviceAllReduce } from './device-all-reduce.ts';
import type { Diagnostics } from './diagnostics.ts';
import type { KernelCall } from './kernel-call.ts';
import type { DType, Handle, HostData } from './tensor.ts';
import type { Transfer, Transfers } from './transfers.ts';
import type { Uniform } from './uniform.ts';
import type { Updates } from './updates.ts';

/** `wasm`, `cpu` and `node` are TensorFlow.js backends; `native` is libtensorflow. `xla` compiles the step. */
export type EngineName = 'wasm' | 'cpu' | 'node' | 'native' | 'xla';

export interface EngineSettings {
  device: 'cpu' | 'gpu';
  /**
   * Matmuls and convolutions round their inputs to a 10-bit (tf32, GPU only) or 7-bit (bfloat16) mantissa and
   * accumulate in float32. Only `xla` honors it.
   */
  precision: 'float32' | 'tf32' | 'bfloat16';
  /** Restricts `xla` on a GPU to kernels with bitwise reproducible results. */
  deterministic?: boolean;
}

export const hostFloat32: EngineSettings = { device: 'cpu', precision: 'float32' };

/**
 * Executes kernels on tensors. There is no garbage collection: a tensor lives until {@link Engine.free}, which the
 * memory plan schedules. An engine belongs to one thread. Every call may throw {@link EngineError}.
 */
export interface Engine extends Updates, Diagnostics {
  readonly name: EngineName;
  /** Set if the engine runs compiled segments instead of single kernels. */
  readonly compiler?: Compiler | undefined;
  /** Asynchronous device-to-host copies. GPU only. */
  readonly transfers?: Transfers | undefined;
  /** GPU-to-GPU all-reduce. If absent, gradients are reduced on the host. */
  readonly allReduce?: DeviceAllReduce | undefined;
  /** Copies row-major `data` into a new tensor. A Uint8Array for a float32 tensor is cast on the device. */
  upload(data: HostData, shape: readonly number[], dtype: DType): Handle;
  /** Creates a uniform random float32 tensor. All engines produce the same values. */
  uniform(shape: readonly number[], uniform: Uniform): Handle;
  /** Allocates an uninitialized 1-D float32 tensor. */
  empty(elements: number): Handle;
  /** Runs a kernel and returns new handles. Reshape, Identity, ExpandDims and a same-type Cast alias their input. */
  run(call: KernelCall, inputs: Readonly<Record<string, Handle | readonly Handle[]>>): Handle[];
  /** Releases a handle. The buffer is freed with its last handle. */
  free(handle: Handle): void;
  /** Copies a tensor to the host. Synchronizes with the device. */
  read(handle: Handle): HostData;
  /**
   * Fills `target`, which may be shared memory, from a float32 tensor starting at element `first`.
   *
   * With {@link transfers} the copy is asynchronous, and the tensor must not be modified until it completes. Freeing
   * the tensor is safe, but makes the compute stream wait for the copy.
   */
  send(handle: Handle, target: Float32Array, first?: number): Transfer;
  /** Peak bytes that `run(call)` allocates: its outputs plus scratch memory. */
  runBytes(call: KernelCall, shapes: (tensor: number) => { shape: readonly number[]; dtype: DType }): number;
  dispose(): void;
}

export type EngineErrorCode = 'kernelMissing' | 'outOfMemory' | 'engineMissing' | 'kernelFailed';

/** A kernel or engine failure with an actionable message. */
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
