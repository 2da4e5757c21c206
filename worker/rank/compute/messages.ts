import type { Transfer } from '@hayate/crds/worker-config.ts';
import type { TrainingState } from '../../checkpoint/state.ts';
import type { StateLayout } from '../../checkpoint/state-buffer.ts';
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
import type { DeviceSchedule } from '../../step/gradient-reducer.ts';
import type { Finished, TrainingEvent } from '../../step/messages.ts';
import type { Context } from '../context.ts';
import type { ReadBaseRequest } from './base-weights.ts';
import type { Initialized, InitializeRequest } from './initialize.ts';

/** Gradients are reduced either by host threads or directly between GPUs. */
export type GradientAllReduce = { kind: 'host'; shared: SharedAllReduce } | ({ kind: 'device' } & DeviceSchedule);

export type JobToBuild = Pick<Context, 'config' | 'engine' | 'settings' | 'engineWarnings'>;

/**
 * Main thread → compute thread. Order: build, connect (GPUs), initialize, the rounds of readBase and uploadBase, start,
 * and stop.
 */
export type ToCompute =
  | ({ kind: 'build' } & JobToBuild)
  /** Connect this rank's GPU to its peers, concurrently on all ranks. The response is `connected`. */
  | { kind: 'connect'; uniqueId: Uint8Array; watch: AllReduceWatchdog }
  /** Not sent if the state comes from a checkpoint. The response is `initialized`. */
  | ({ kind: 'initialize' } & InitializeRequest)
  /** Overwrite the tensors of `state` with rank 0's, concurrently on all GPU ranks. The response is `broadcastDone`. */
  | { kind: 'broadcast'; state: StateLayout<HostTensor> }
  /** The response to `readBase` and to `uploadBase` is `baseDone`. */
  | ({ kind: 'readBase' } & ReadBaseRequest)
  | { kind: 'uploadBase'; state: StateLayout<HostTensor> }
  /** The checkpoint writer is done with a state. Sent once for `start`, and once for each `checkpoint` and `best`. */
  | { kind: 'release' }
  /** Sent before `start` to a rank that takes in-memory snapshots. See SnapshotBuffer. */
  | { kind: 'keepSnapshots'; state: TrainingState; step: Int32Array }
  /** Train from `state`, whose replicated tensors are bitwise identical on all ranks. */
  | { kind: 'start'; state: TrainingState; allReduce: GradientAllReduce }
  /**
   * Stop after `afterStep` steps. The response is `finished`. All ranks get the same step, so that none waits for a
   * rank that has exited.
   */
  | { kind: 'stop'; afterStep: number }
  | { kind: 'validationDecision'; decision: ValidationOutcome }
  | { kind: 'checkpointDecision'; isAgreed: boolean }
  | ({ kind: 'storeResponse' } & Call<Uint8Array | undefined>);

/** This rank's GPU is connected to all peers. */
export interface Connected {
  kind: 'connected';
  /** This rank's calibration result. */
  constants: LinkConstants;
}

/** A request to the main thread's executable store: a `put` if `executable` is set, otherwise a `get`. */
export interface StoreRequest {
  key: string;
  executable?: Uint8Array;
}

/** How far one activity of the startup has come. */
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
  /** The names of the model's weights that may be in the source's files. */
  names: ReadonlySet<string>;
  /** Whether a new job's checkpoints should refer to the source's files instead of storing the frozen weights. */
  isReferenced?: boolean;
  /** See `PretrainedInfo.copiedFrom`. */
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
  /** The sizes of the GPU memory pool. Sent before a plan compiles, even if the pool is too small for the plan. */
  | ({ kind: 'reserved' } & PoolSizes)
  /** Sent before a plan compiles. If that plan does not fit in memory, another layout may follow. */
  | { kind: 'layout'; layout: StateLayout }
  | IdentifiedBuild
  | Connected
  | { kind: 'broadcastDone' }
  | { kind: 'baseDone' }
  | Initialized
  | TrainingEvent
  | Finished
  | ComputeFailure;
