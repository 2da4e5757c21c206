import type { Compiler } from './compiler.ts';
import type { ElementType } from './computation.ts';
import type { DeviceAllReduce } from './device-all-reduce.ts';
import type { Diagnostics } from './diagnostics.ts';
import type { KernelCall } from './kernel-call.ts';
import type { EngineSettings } from './settings.ts';
import type { DType, Handle, HostData } from './tensor.ts';
import type { Updates } from './updates.ts';

/** `wasm`, `cpu` and `node` are TensorFlow.js backends. `xla` compiles the step. */
export type EngineName = 'wasm' | 'cpu' | 'node' | 'xla';

export type { EngineSettings };

export const hostFloat32: EngineSettings = { device: 'cpu', precision: 'float32' };

/** Identifies a device-to-host copy. 0 means already complete. */
export type Transfer = number;

/** Asynchronous device-to-host copies. */
export interface Transfers {
  arrived(transfer: Transfer): boolean;
  /** Blocks until the copy completes. */
  wait(transfer: Transfer): void;
}

/**
 * Executes kernels on tensors. There is no garbage collection: a tensor lives until {@link Engine.free}, which the
 * memory plan schedules. An engine belongs to one thread. Every call may throw {@link EngineError}.
 */
export interface Engine extends Diagnostics {
  readonly name: EngineName;
  /** Set if the engine runs compiled segments instead of single kernels. */
  readonly compiler?: Compiler | undefined;
  /** Asynchronous device-to-host copies. Absent if all copies are synchronous. */
  readonly transfers?: Transfers | undefined;
  /** GPU-to-GPU all-reduce. If absent, gradients are reduced on the host. */
  readonly allReduce?: DeviceAllReduce | undefined;
  /** Copies row-major `data` into a new tensor. Only an engine with a {@link compiler} supports `storage`. */
  upload(data: HostData, shape: readonly number[], dtype: DType, storage?: ElementType): Handle;
  /** Runs a kernel and returns new handles. Reshape, Identity, ExpandDims and a same-type Cast alias their input. */
  run(call: KernelCall, inputs: Readonly<Record<string, Handle | readonly Handle[]>>): Handle[];
  /** Releases a handle. The buffer is freed with its last handle. */
  free(handle: Handle): void;
  /** Copies a tensor to the host. Synchronizes with the device. */
  read(handle: Handle): HostData;
  /**
   * Fills `target`, which may be shared memory, from a float32 tensor starting at element `first`.
   * With {@link transfers} the copy is asynchronous.
   */
  send(handle: Handle, target: Float32Array, first?: number): Transfer;
  /** Peak bytes that `run(call)` allocates: its outputs plus scratch memory. */
  runBytes(call: KernelCall, shapes: (tensor: number) => { shape: readonly number[]; dtype: DType }): number;
  dispose(): void;
}

/** An engine without a compiler. It runs one kernel or one weight update at a time. */
export interface EagerEngine extends Engine, Updates {}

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

export const outOfMemoryAdvice = 'set a lower memory.budget, lower globalBatchSize, or use more workers';

export function outOfMemory(operation: string, cause: unknown): EngineError {
  const message = `out of memory while running ${operation}; ${outOfMemoryAdvice}`;
  return new EngineError('outOfMemory', message, { cause });
}
