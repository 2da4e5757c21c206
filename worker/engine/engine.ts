import type { Transfer as TimedTransfer } from '../communication/transfer-times.ts';
import type { Level, Phase } from '../communication/types.ts';
import type { CommunicationBuffer, Computation, ElementType } from './computation.ts';
import type { GpuMemory } from './device-memory.ts';
import type { KernelCall } from './kernel-call.ts';
import type { DType, Floats, Handle, HostData } from './tensor.ts';
import type { Updates } from './updates.ts';

/** `wasm`, `cpu` and `node` are TensorFlow.js backends. `xla` compiles the step. */
export type EngineName = 'wasm' | 'cpu' | 'node' | 'xla';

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
  /**
   * Copies row-major `data` into a new tensor. Only an engine with a {@link compiler} supports `storage`. `data` may be
   * in bfloat16 only if `storage` is `bf16`.
   */
  upload(data: HostData | Floats, shape: readonly number[], dtype: DType, storage?: ElementType): Handle;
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

/** Serialized executables by cache key, a SHA-256 in hex. */
export interface ExecutableStore {
  /** Resolves to undefined if the entry is absent or corrupt, and the caller must compile it. Never rejects. */
  get(key: string): Promise<Uint8Array | undefined>;
  /** Never rejects: training continues without a cache. */
  put(key: string, executable: Uint8Array): Promise<void>;
}

/** Counts of distinct executables. `done` includes `cached`. */
export interface CompileProgress {
  done: number;
  cached: number;
  total: number;
}

export interface CompileOptions {
  store?: ExecutableStore | undefined;
  /** Called before the first executable and after each one. */
  onProgress?: ((progress: CompileProgress) => void) | undefined;
}

/** The kernel that runs the {@link Computation} in its `computation` attribute on its `tensors` input. */
export const segmentKernel = 'Segment';

export function computationOf({ attrs }: KernelCall): Computation {
  return attrs['computation'] as Computation;
}

/** Ahead-of-time compilation of the segments of a step, and the buffers that they work on. */
export interface Compiler {
  readonly settings: EngineSettings;
  /** For example 9.0. It is 0 on the CPU. */
  readonly computeCapability: number;
  /** Undefined on the CPU. */
  readonly pool: MemoryPool | undefined;
  /**
   * Must complete before the engine runs or sizes these computations. Compiles on other threads.
   * @returns notes for the user, such as an attention that cuDNN cannot fuse
   * @throws EngineError `kernelMissing`, naming the layer, if a kernel has no lowering
   */
  compile(computations: readonly Computation[], options: CompileOptions): Promise<string[]>;
  /** Frees the executables of computations that will not run, unless other computations share them. */
  unload(computations: Iterable<Computation>): void;
  /** Page-locks host memory until the engine is disposed, so that a GPU copies to it directly. Throws EngineError. */
  pin(memory: Uint8Array): void;
  /** Allocates the buffers in which gradients are all-reduced. On GPUs, all ranks must call it at the same time. */
  allocateGradients(types: readonly CommunicationBuffer[]): Handle[];
  /** CPU only: writes gradients that were all-reduced on the host into `buffer`, starting at element `first`. */
  writeRange(buffer: Handle, first: number, data: Float32Array | Uint16Array): void;
  /** On the CPU, copies the bits of a bfloat16 buffer from element `first` on. */
  readRange(buffer: Handle, first: number, target: Uint16Array): void;
  overwrite(buffer: Handle, data: Float32Array): void;
}

/** The memory from which XLA allocates on a GPU. A process has one pool, until it exits. */
export interface MemoryPool {
  readonly gpu: GpuMemory;
  /** The GPU's memory that no process holds. */
  freeBytes(): number;
  /**
   * Allocates the pool as one region, unless the process already has a pool. Call this before using the engine.
   * Otherwise the pool grows in regions of doubling size, which suits only work without a plan.
   * @returns the size of the process's pool
   */
  reserve(bytes: number): number;
}

/** GPU allocator statistics in bytes, including alignment, library workspaces and the buffers of collectives. */
export interface DeviceMemory {
  inUse: number;
  /** Highest `inUse` since {@link Diagnostics.resetPeak}. */
  peak: number;
  limit: number;
  /** The largest single allocation. */
  largest: number;
  /** The bytes that the pool has taken from the driver. */
  reserved: number;
  /** The driver's free bytes, read at most a second ago. */
  free: number;
}

/** Instrumentation for tests, benchmarks and reports. Training does not depend on it. */
export interface Diagnostics {
  /** Total size of live buffers. Tensors that share a buffer count once. */
  liveBytes(): number;
  /** Highest {@link liveBytes} since the last reset, including kernel scratch memory. */
  peakBytes(): number;
  resetPeak(): void;
  /** Undefined on the CPU. */
  deviceMemory(): DeviceMemory | undefined;
  /** Records a timing mark in stream order, like cudaEventRecord, and returns its id. */
  mark(): number;
  /** Device time between two marks in milliseconds. Blocks until both have completed. */
  between(from: number, to: number): number;
  clearMarks(): void;
}

/** Cancellation flag and timeout for waits on other ranks. */
export interface AllReduceWatchdog {
  /** A flag in shared memory. Setting it to 1 from another thread aborts all waits within milliseconds. */
  cancelled: Int32Array;
  /** The all-reduce fails with `allReduceTimeout` if no pending collective completes for this long. */
  timeoutMs: number;
}

export interface DevicePlace {
  rank: number;
  worldSize: number;
  /** Set for a sharded step with two levels. Ranks of a pod are consecutive. */
  ranksPerPod?: number | undefined;
}

/** One collective on a range of a gradient buffer, in elements. */
export interface DeviceCollective {
  bucket: number;
  /** Undefined for an all-reduce. Otherwise the range consists of equal shards, one for each rank of `level`. */
  phase?: Phase | undefined;
  /** Whether the collective runs within or between pods. Without {@link DevicePlace.ranksPerPod}, all ranks join. */
  level?: Level | undefined;
  first: number;
  elements: number;
}

/**
 * GPU-to-GPU gradient all-reduce over NCCL. The compute thread enqueues work without blocking.
 *
 * A rank failure never causes a hang: enqueued work finishes immediately with undefined results, and {@link check}
 * throws.
 */
export interface DeviceAllReduce {
  /** The GPU model, for example 'NVIDIA H200'. It must be the same on all ranks. */
  readonly device: string;
  /** The library and its version, for example 'NCCL 2.32.3'. They must be the same on all ranks. */
  readonly library: string;
  /** Creates the NCCL unique id. Rank 0 calls this, and all ranks pass the result to {@link connect}. */
  getUniqueId(): Uint8Array;
  /**
   * Blocks until all ranks have connected. Throws AllReduceError `peerLost` or `allReduceTimeout`, or an EngineError.
   */
  connect(uniqueId: Uint8Array, place: DevicePlace, watch: AllReduceWatchdog): void;
  /**
   * Allocates zeroed `f32` or `bf16` gradient buffers, and invalidates earlier ones. The buffers may be donated, and
   * belong to the all-reduce.
   */
  allocate(buffers: readonly CommunicationBuffer[]): Handle[];
  /**
   * Launches a collective in place on a buffer from {@link allocate}. It runs after previously enqueued compute and
   * after all earlier collectives of its level, and overlaps with later compute and with the other level. All ranks
   * must launch the same collectives in the same order. A bucket may have several collectives, and its memory must not
   * be used until {@link join}.
   * @returns if `isTimed`, the start and end timing marks, readable after {@link join}
   */
  start(collective: DeviceCollective, tensor: Handle, isTimed?: boolean): TimedTransfer | undefined;
  /**
   * Makes later executions wait for the bucket's collectives. The host and direct downloads do not wait.
   * @param isTimed whether the wait counts towards {@link waitedSeconds}
   */
  join(bucket: number, isTimed?: boolean): void;
  /** Starts the all-reduce of a bucket of at most 1,024 host values. It bypasses the compute stream. */
  startFromHost(bucket: number, values: Float32Array): void;
  /** Blocks until the sums of {@link startFromHost} have arrived. Throws like {@link check}. */
  awaitOnHost(bucket: number): Float32Array;
  /**
   * Overwrites host memory with that of rank 0, and invalidates the buffers of {@link allocate}. All ranks call it with
   * arrays of the same sizes. It blocks, and throws like {@link check}.
   */
  broadcast(arrays: readonly Uint8Array[]): void;
  /** Exposed communication: the seconds that the GPU has stalled in timed joins since the previous call. */
  waitedSeconds(): number;
  /** Throws AllReduceError after a failure. Values read from the GPU are valid only if a later check succeeds. */
  check(): void;
  /** Closes the communicator. Peers that still depend on this rank fail. */
  close(): void;
}
