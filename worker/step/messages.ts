import type { TrainingState } from '../checkpoint/state.ts';
import type { Training } from '../compile/build.ts';
import type { DeviceMemory } from '../engine/diagnostics.ts';
import type { Measured } from '../membership/generated/control.ts';
import type { Reuse } from '../memory/measured-reuse.ts';
import type { RecordedStep } from '../timeline/recorded-step.ts';
import type { Verdict } from '../validation/measure.ts';
import type { GradientReducer } from './gradient-reducer.ts';

export interface StepDone {
  kind: 'step';
  /** Steps done so far. */
  step: number;
  /** This rank's loss of the step. */
  loss: number | undefined;
  /** Learning rate of the update that uses the step's gradients. */
  learningRate: number;
  seconds: number;
  /** The part in which the compute thread waited for the program's data. */
  dataSeconds: number;
  exposedSeconds: number;
  measuredPeakBytes: number;
  /** Memory of the device's own allocator at the end of the step. */
  deviceMemory?: DeviceMemory;
  /** Measured in one step of a run, if the engine has addresses. */
  reuse?: Reuse;
  /** A warning about memory, for people. */
  warning?: string;
}

export interface RunRequest {
  training: Training;
  sums: GradientReducer;
  state: TrainingState;
  rank: number;
  worldSize: number;
  steps: number;
  checkpointEverySteps: number;
  /** Monotonic milliseconds. */
  clock: () => number;
  post: (message: TrainingEvent) => void;
  /** The last step of a training that was asked to stop. */
  stopAfter: () => number | undefined;
  /**
   * Sends this rank's measurement of validation samples to the group. Resolves to what follows from the measurements of
   * all ranks, or to undefined if the group stops first. Absent: nothing is measured.
   */
  judge?: (measured: Measured) => Promise<Verdict | undefined>;
}

/** What the training loop reports while it runs. */
export type TrainingEvent =
  | StepDone
  | { kind: 'warning'; message: string }
  | { kind: 'recorded'; recorded: RecordedStep }
  /** This rank's validation metrics. The loop then waits for the group's decision. */
  | { kind: 'measured'; measured: Measured }
  /** Rank 0 only: the state that was just validated is the best so far. */
  | { kind: 'best'; state: TrainingState }
  /** Rank 0 only: a copy of the state for a periodic checkpoint. The final state is in {@link Finished}. */
  | { kind: 'snapshot'; state: TrainingState };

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
