import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import type { Convolutions } from '../../checkpoint/convolutions.ts';
import type { TrainingState } from '../../checkpoint/state.ts';
import type { SharedAllReduce } from '../../communication/all-reduce.ts';
import type { AllReducePlan, LinkConstants } from '../../communication/types.ts';
import type { Built, Planned } from '../../compile/summary.ts';
import type { AllReduceWatch } from '../../engine/device-all-reduce.ts';
import type { EngineName, EngineSettings } from '../../engine/engine.ts';
import type { ComputeFailure } from '../../errors/termination.ts';
import type { Finished, TrainingEvent } from '../../step/messages.ts';
import type { Verdict } from '../../validation/measure.ts';

/** The ranks' gradients are added by threads of the host, or by the GPUs among themselves. */
export type GradientAllReduce = { kind: 'host'; shared: SharedAllReduce } | { kind: 'device'; plan: AllReducePlan };

/** Main thread → compute thread. Order: build, connect where GPUs exchange gradients, start, then nothing or stop. */
export type ToCompute =
  | {
      kind: 'build';
      config: WorkerConfig;
      engine: EngineName;
      settings: EngineSettings;
      /** How this training computed convolutions before its restart. Only rank 0 knows. */
      convolutions?: Convolutions | undefined;
    }
  /** Connect this rank's GPU to the others. All ranks do so at the same time. The answer is `connected`. */
  | { kind: 'connect'; uniqueId: Uint8Array; watch: AllReduceWatch }
  /** Train from `state` (its step is the first to run). All ranks start from the same bytes. */
  | { kind: 'start'; state: TrainingState; exchange: GradientAllReduce }
  /**
   * End when `afterStep` steps are done. The answer is `finished`, with the state. All ranks get the same step, so
   * that none waits for gradients of a rank that has left.
   */
  | { kind: 'stop'; afterStep: number }
  /** What follows from the measurements of all ranks. */
  | { kind: 'judged'; verdict: Verdict };

/** This rank's GPU has reached all others. */
export interface Connected {
  kind: 'connected';
  /** Its own measurement. */
  constants: LinkConstants;
  /** Replaces the facts in `built`, since all ranks now compute convolutions as rank 0 does. */
  planned: Planned;
}

/** Compute thread → main thread. */
export type FromCompute = Built | Connected | TrainingEvent | Finished | ComputeFailure;
