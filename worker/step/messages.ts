import type { WarningReason } from '@hayate/crds/warnings.ts';
import type { StartupPhase } from '@hayate/crds/worker-config.ts';
import type { Completion } from '../checkpoint/history.ts';
import type { TrainingState } from '../checkpoint/state.ts';
import type { RecordedStep } from '../communication/timeline/recorded-step.ts';
import type { CompiledTraining } from '../compile/build.ts';
import type { DeviceMemory } from '../engine/engine.ts';
import type { Handle } from '../engine/tensor.ts';
import type { ValidationReport } from '../membership/generated/control.ts';
import type { ValidationOutcome } from '../program/validation/early-stopping.ts';
import type { GradientReducer } from './gradient-reducer.ts';
import type { SnapshotBuffer } from './memory-snapshots.ts';
import { type StateLock } from './state-lock.ts';

export interface StepDone {
  kind: 'step';
  /** Completed steps. */
  step: number;
  /**
   * This rank's loss for the last complete accumulation window, or a running mean during the first one. The mean over
   * all ranks is the loss of the global batch.
   */
  loss: number | undefined;
  /**
   * The mean loss of this rank's samples, to show until the mean over all ranks is known. Unlike `loss`, it is not
   * weighted by the rank's share of the tokens. It equals `loss` if the loss has several terms.
   */
  ownLoss: number | undefined;
  /** Learning rate of the update that uses the step's gradients. */
  learningRate: number;
  /**
   * The global norm of the gradients before clipping, in the latest update. With several ranks, that is the update of
   * the previous step. Set by the XLA engine with `clip.globalNorm`.
   */
  gradientNorm?: number;
  /** With `communication.quantization`: the relative rounding error of this rank's gradients. */
  quantizationError?: number | undefined;
  seconds: number;
  /** Time that the compute thread waited for data. */
  dataSeconds: number;
  exposedSeconds: number;
  measuredPeakBytes: number;
  /** See {@link TrainingState.skippedSteps}. */
  skippedSteps?: number;
  /** Statistics of the device allocator at the end of the step. */
  deviceMemory?: DeviceMemory;
  /** A user-facing warning about memory. */
  warning?: string;
}

export interface RunRequest {
  training: CompiledTraining;
  reducer: GradientReducer;
  state: TrainingState;
  /** The frozen weights that are already on the device, by name. They are not in `state`, and the run frees them. */
  uploaded?: ReadonlyMap<string, Handle> | undefined;
  /**
   * If set, each checkpoint reuses the tensors of `state`, once nobody holds this lock. The checkpoint's reader must
   * then check it for non-finite values. If unset, each checkpoint is a new copy.
   */
  stateLock?: StateLock | undefined;
  /**
   * Makes all ranks save a sharded state at the same step. `isReady` says whether this rank's state buffer is free.
   * Resolves to whether the buffers of all ranks are free.
   */
  agreeOnCheckpoint?: ((isReady: boolean) => Promise<boolean>) | undefined;
  rank: number;
  worldSize: number;
  /** See `WorkerConfig.maxWorldSize`. */
  maxWorldSize?: number | undefined;
  steps: number;
  /** Enables in-memory snapshots. */
  snapshotBuffer?: SnapshotBuffer | undefined;
  checkpointEverySteps: number;
  checkpointEverySeconds?: number | undefined;
  /** Monotonic milliseconds. */
  clock: () => number;
  post: (message: TrainingEvent) => void;
  /** The step after which to stop, once a stop has been requested. */
  stopAfter: () => number | undefined;
  /**
   * Sends this rank's validation metrics to the group. Resolves to the group's decision, or to undefined if the group
   * stops first. If omitted, validation is skipped.
   */
  reportValidation?: (measured: ValidationReport) => Promise<ValidationOutcome | undefined>;
}

/** What the training loop reports while it runs. */
export type TrainingEvent =
  | StepDone
  /** With a `reason`, the warning also becomes a condition of the job. */
  | { kind: 'warning'; message: string; reason?: WarningReason }
  /** {@link RunRequest.snapshotBuffer} holds the state at `position`. */
  | { kind: 'memorySnapshot'; position: Omit<TrainingState, 'tensors'>; pauseSeconds: number }
  /** The rank has entered another phase, such as its first step or a validation. */
  | { kind: 'phase'; phase: StartupPhase }
  | { kind: 'recorded'; recorded: RecordedStep }
  /** This rank's validation metrics. The loop then waits for the group's decision. */
  | { kind: 'validationReport'; measured: ValidationReport }
  /** Rank 0 only: the result of `validation.completions`. */
  | { kind: 'completions'; step: number; samples: Completion[] }
  /** The state that was just validated is the best so far. Only rank 0 sends it, unless the state is sharded. */
  | { kind: 'best'; state: TrainingState }
  /** The state for a periodic checkpoint. Only rank 0 sends it, unless the state is sharded. */
  | { kind: 'checkpoint'; state: TrainingState; pauseSeconds: number };

/** The result of the training loop. */
export interface Finished {
  kind: 'finished';
  state: TrainingState;
  loss: number | undefined;
  /** A stop request ended the loop. */
  stopped: boolean;
  /** The reason for early stopping, as a user-facing message. */
  stoppedEarly?: string | undefined;
  measuredPeakBytes: number;
}
