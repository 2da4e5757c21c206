import type { TensorType } from '../../computation.ts';
import type { DeviceMemory, Diagnostics, MemoryPool, Transfer, Transfers } from '../../engine.ts';

export type BufferId = number;

/** The device memory behind a tensor handle of the XLA engine. `id` changes when the buffer is donated. */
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
export interface PjrtClient extends Pick<Diagnostics, 'mark' | 'between' | 'clearMarks' | 'stalls'>, Transfers {
  readonly platform: 'cpu' | 'cuda';
  readonly deviceName: string;
  /** The CUDA compute capability, such as 9.0. It is 0 on the CPU. */
  readonly computeCapability: number;
  /** Identifies everything that a compiled executable depends on: the plugin, libraries, device and XLA_FLAGS. */
  readonly fingerprint: string;
  /** Undefined on the CPU. */
  readonly pool: MemoryPool | undefined;

  /** Compiles StableHLO text on a separate thread. Several calls may run concurrently. */
  compile(text: string, options: XlaOptions): Promise<Executable>;
  compileSync(text: string, options: XlaOptions): Executable;
  serialize(executable: Executable): Uint8Array;
  /** Corrupt bytes can abort the process, so verify a checksum first. */
  deserialize(bytes: Uint8Array): Executable;
  unload(executable: Executable): void;
  /** Enqueues an execution. The caller must still destroy donated buffers. Errors may surface only in a download. */
  execute(executable: Executable, parameters: readonly BufferId[]): BufferId[];
  /** Blocks until all enqueued executions have finished. */
  synchronize(): void;

  /** Copies `data` to the device without synchronizing. `data` may be shared memory, and can be reused at once. */
  upload(data: ArrayBufferView, type: TensorType): BufferId;
  /** Starts copying `buffer` to `target`, which may be shared memory. `buffer` can be destroyed or donated at once. */
  download(buffer: BufferId, target: ArrayBufferView): Transfer;
  /** CPU only: waits for all executions, and then copies part of `buffer` to `target`. */
  readRange(buffer: BufferId, offsetBytes: number, target: ArrayBufferView): void;
  /** CPU only: waits for all executions, and then overwrites part of `buffer` in place. */
  writeRange(buffer: BufferId, offsetBytes: number, data: ArrayBufferView): void;
  /** Whether a transfer has completed. Also true if `transfer` is 0, or was already passed to `wait`. */
  arrived(transfer: Transfer): boolean;
  /** Blocks until a download is complete. Throws if an execution that the downloaded buffer depends on has failed. */
  wait(transfer: Transfer): void;
  destroy(buffer: BufferId): void;
  addressOf(buffer: BufferId): number;

  /** Undefined on the CPU. */
  memory(): DeviceMemory | undefined;
  resetPeak(): void;
  /** Page-locks host memory until the client is disposed. Does nothing on the CPU. */
  pin(memory: Uint8Array): void;
  dispose(): void;
}
