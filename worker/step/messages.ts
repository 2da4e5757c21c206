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
   * The loss on this rank's samples, which stands in for that mean until it is known. `loss` cannot, since it also
   * varies with the rank's share of the tokens. The two are the same if the loss has several terms.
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
  /** The frozen weights that are on the device already, by name. `state` lacks them, and the run frees them. */
  uploaded?: ReadonlyMap<string, Handle> | undefined;
  /**
   * If set, checkpoints overwrite the tensors of `state` while nobody holds this lock, and their reader must check them
   * for non-finite values. Otherwise each checkpoint is a new copy.
   */
  stateLock?: StateLock | undefined;
  /**
   * All ranks save a sharded state at the same step. This sends whether this rank's state buffer is free, and
   * resolves to whether those of all ranks are.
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
  /** The rank now waits for something else. */
  | { kind: 'phase'; phase: StartupPhase }
  | { kind: 'recorded'; recorded: RecordedStep }
  /** This rank's validation metrics. The loop then waits for the group's decision. */
  | { kind: 'validationReport'; measured: ValidationReport }
  /** Rank 0 only: the result of `validation.completions`. */
  | { kind: 'completions'; step: number; samples: Completion[] }
  /** The state that was just validated is the best so far. Only rank 0 sends it, unless the state is sharded. */
  | { kind: 'best'; state: TrainingState }
  /** Likewise: a copy of the state for a periodic checkpoint. The final state is in {@link Finished}. */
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
