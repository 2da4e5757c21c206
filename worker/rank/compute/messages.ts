import type { Transfer } from '@hayate/crds/worker-report.ts';
import type { TrainingState } from '../../checkpoint/state.ts';
import {
  mapTensors,
  type PackedTensor,
  packTensor,
  type StateLayout,
  unpackTensor,
} from '../../checkpoint/state-buffer.ts';
import type { SharedAllReduce } from '../../communication/all-reduce.ts';
import type { LinkConstants } from '../../communication/types.ts';
import type { PoolSizes } from '../../compile/plan-target.ts';
import type { IdentifiedBuild } from '../../compile/summary.ts';
import type { AllReduceWatchdog, CompileProgress } from '../../engine/engine.ts';
import type { ComputeFailure } from '../../errors/termination.ts';
import type { HostTensor } from '../../graph/saved-model.ts';
import type { Call } from '../../io/thread-calls.ts';
import type { PretrainedSource } from '../../program/pretrained.ts';
import type { ValidationOutcome } from '../../program/validation/early-stopping.ts';
import type { ExtraCheckpoint } from '../../step/extra-checkpoint.ts';
import type { DeviceSchedule } from '../../step/gradient-reducer.ts';
import type { Finished, TrainingEvent } from '../../step/messages.ts';
import type { StopGate } from '../../step/stop-gate.ts';
import type { Context } from '../context.ts';
import type { ReadBaseRequest } from './base-weights.ts';
import type { Initialized, InitializeRequest } from './initialize.ts';

export type GradientAllReduce = { kind: 'host'; shared: SharedAllReduce } | ({ kind: 'device' } & DeviceSchedule);

export type JobToBuild = Pick<Context, 'config' | 'engine' | 'settings' | 'engineWarnings'>;

/**
 * Messages from the main thread to the compute thread. The order is `build`, `connect` (GPUs only), `initialize`,
 * rounds of `readBase` and `uploadBase` for the base model, `pin`, `start`, and `stop`.
 */
export type ToCompute =
  /** Plan and compile again, because some rank cannot use the Triton kernels for experts. The response is `built`. */
  | { kind: 'rebuildWithoutExpertKernels'; problem: string }
  /** `minTimeoutMs` is that of PassTimes. */
  | ({ kind: 'build'; minTimeoutMs: Int32Array } & JobToBuild)
  /** Connect this rank's GPU to its peers, concurrently on all ranks. The response is `connected`. */
  | { kind: 'connect'; uniqueId: Uint8Array; watch: AllReduceWatchdog }
  /** Fill the state with initial weights, unless a checkpoint is restored. The response is `initialized`. */
  | ({ kind: 'initialize' } & InitializeRequest)
  /** Copy `state` from rank 0 to all GPU ranks. Every rank gets this message. The response is `done`. */
  | { kind: 'broadcast'; state: StateLayout<HostTensor> }
  /** The response to `readBase` and to `uploadBase` is `done`. */
  | ({ kind: 'readBase' } & ReadBaseRequest)
  | { kind: 'uploadBase'; state: StateLayout<HostTensor> }
  /** Digest the first batches of the program's generator. The response is `firstBatches`. */
  | { kind: 'digestFirstBatches' }
  /** Pin the host memory of `state`, if this rank takes checkpoints. The response is `done`. */
  | { kind: 'pin'; state: TrainingState }
  /**
   * Tells the compute thread that the checkpoint writer has finished reading the training state. Sent once after each
   * `start`, `checkpoint` and `best` message.
   */
  | { kind: 'release' }
  /** Sent before `start` to a rank that takes in-memory snapshots. See SnapshotBuffer. */
  | { kind: 'keepSnapshots'; state: TrainingState; step: Int32Array }
  /** Sent to rank 0 of a job that has lost workers, before `start` and after each checkpoint's write. */
  | { kind: 'extraCheckpoint'; next: ExtraCheckpoint }
  /** Start training from `state`. Its replicated tensors are bitwise identical on all ranks. */
  | { kind: 'start'; state: TrainingState; allReduce: GradientAllReduce; stopGate: StopGate }
  /** The stop gate has received the last step. This message ends the wait for a `validationDecision`. */
  | { kind: 'stop' }
  /** Rank 0 has stored the latest `rowResults`. See `RunRequest.rowsStored`. */
  | { kind: 'rowsStored' }
  | { kind: 'validationDecision'; decision: ValidationOutcome }
  | { kind: 'checkpointDecision'; isAgreed: boolean }
  | ({ kind: 'storeResponse' } & Call<Uint8Array | undefined>);

export interface Connected {
  kind: 'connected';
  constants: LinkConstants;
}

/** A request to the main thread's cache of compiled executables: a write if `executable` is set, otherwise a read. */
export interface StoreRequest {
  key: string;
  executable?: Uint8Array;
}

export interface StartupProgress {
  compilation?: CompileProgress;
  tokenizedRows?: number;
  estimatedPlans?: number;
  download?: Transfer;
  /** The fraction of the initial weights that has been read, and the total number of tensors. */
  loading?: { fraction: number; total: number };
}

/** Sent before planning, if the model starts from the weights of a Hugging Face model. */
export interface PretrainedWeights {
  kind: 'pretrained';
  source: PretrainedSource;
  /** Whether a new job's checkpoints should refer to the source's files instead of storing the frozen weights. */
  isReferenced?: boolean;
  /**
   * The source's files that hold tensors which training does not use, such as the tensors of a vision tower. These
   * tensors are copied into the exported model.
   */
  copiedFrom?: readonly string[] | undefined;
}

/** Compute thread → main thread. */
export type FromCompute =
  | ({ kind: 'progress' } & StartupProgress)
  /** Whether this rank is ready to take a checkpoint. The response is `checkpointDecision`. See `agreeOnCheckpoint`. */
  | { kind: 'checkpointProposal'; isReady: boolean }
  | ({ kind: 'storeRequest' } & Call<StoreRequest>)
  /** The program has opened its training and validation data. */
  | { kind: 'dataOpened' }
  | PretrainedWeights
  /** The sizes of the GPU memory pool. Sent before the training step is compiled, even if the pool is too small. */
  | ({ kind: 'reserved' } & PoolSizes)
  | IdentifiedBuild
  | Connected
  /** The response to a message that has no result. Such messages must not overlap. */
  | { kind: 'done' }
  | Initialized
  | { kind: 'firstBatches'; digests: string[] }
  /** Sent before the first step of a job with several ranks. See CollectiveMeter. */
  | { kind: 'collectives'; submissions: Uint32Array }
  /** See `RunRequest.stopAndFail`. */
  | { kind: 'stopAndFail'; failure: ComputeFailure }
  | TrainingEvent
  | Finished
  | ComputeFailure;

/**
 * Converts a message's tensors to {@link PackedTensor}s, which hold raw buffers instead of typed arrays. This is needed
 * because postMessage truncates the length of a typed array to 32 bits.
 */
export function packMessage(message: { kind: string; state?: StateLayout<HostTensor> }): object {
  const { state, ...rest } = message;
  return state === undefined ? message : { ...rest, packedState: { ...state, ...mapTensors(state, packTensor) } };
}

export function unpackMessage<T extends object>(message: T): T {
  const { packedState, ...rest } = message as { packedState?: StateLayout<PackedTensor> };
  if (packedState === undefined) return message;
  return { ...rest, state: { ...packedState, ...mapTensors(packedState, unpackTensor) } } as T;
}
