import type { TensorType } from '../../computation.ts';
import type { DeviceMemory, Diagnostics, MemoryPool, Transfer } from '../../engine.ts';

export type BufferId = number;

/** The `buffer` of an XLA engine's handle. Donation replaces `id`. */
export interface DeviceBuffer extends TensorType {
  id: BufferId;
}

export interface Executable {
  readonly id: number;
  /** Scratch memory of one execution, without parameters and results. */
  readonly tempBytes: number;
}

/** Overrides of XLA's `DebugOptions`, such as `xla_gpu_exclude_nondeterministic_ops`. */
export type XlaOptions = Readonly<Record<string, boolean | number | string>>;

/** One device of a PJRT plugin. Tensors are dense and row-major. Every call may throw an EngineError. */
export interface PjrtClient extends Pick<Diagnostics, 'mark' | 'between' | 'clearMarks'> {
  readonly platform: 'cpu' | 'cuda';
  /** For example 'NVIDIA H200'. */
  readonly deviceName: string;
  /** For example 9.0. It is 0 on the CPU. */
  readonly computeCapability: number;
  /** Identifies the plugin, libraries, device and XLA_FLAGS, on which a compiled executable depends. */
  readonly fingerprint: string;
  /** Undefined on the CPU. */
  readonly pool: MemoryPool | undefined;

  /** Compiles StableHLO text on a thread of its own. Calls may overlap. */
  compile(text: string, options: XlaOptions): Promise<Executable>;
  compileSync(text: string, options: XlaOptions): Executable;
  serialize(executable: Executable): Uint8Array;
  /** Corrupt bytes can abort the process, so verify a checksum first. */
  deserialize(bytes: Uint8Array): Executable;
  unload(executable: Executable): void;
  /** Enqueues an execution. The caller must still destroy donated buffers. Errors may surface only in a download. */
  execute(executable: Executable, parameters: readonly BufferId[]): BufferId[];

  /** Copies `data`, which may be shared memory, to the device. It can be reused at once. Does not synchronize. */
  upload(data: ArrayBufferView, type: TensorType): BufferId;
  /** Starts copying the whole buffer, which may be destroyed or donated at once. `target` may be shared memory. */
  download(buffer: BufferId, target: ArrayBufferView): Transfer;
  /** Copies part of a buffer on the CPU, after all executions. */
  readRange(buffer: BufferId, offsetBytes: number, target: ArrayBufferView): void;
  /** Overwrites part of a buffer on the CPU in place, after all executions. */
  writeRange(buffer: BufferId, offsetBytes: number, data: ArrayBufferView): void;
  /** Whether a transfer has completed. True for transfer 0 and for a transfer that was already awaited. */
  arrived(transfer: Transfer): boolean;
  /** Blocks until `target` is filled. Throws the error of any execution that the buffer depends on. */
  wait(transfer: Transfer): void;
  destroy(buffer: BufferId): void;
  addressOf(buffer: BufferId): number;

  /** Undefined on the CPU. */
  memory(): DeviceMemory | undefined;
  /** Resets the allocator's peak, if the plugin supports it. */
  resetPeak(): void;
  /** Page-locks host memory until the client is disposed. Does nothing on the CPU. */
  pin(memory: Uint8Array): void;
  dispose(): void;
}
