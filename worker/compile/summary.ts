import type { TrainingState } from '../checkpoint/state.ts';
import type { Layer } from '../communication/schedule/predict-step.ts';
import type { Bucket } from '../communication/types.ts';
import type { EngineName } from '../engine/engine.ts';
import type { SavedModel } from '../graph/saved-model.ts';
import type { StepMemory } from '../memory/over-step.ts';
import type { Monitor } from '../validation/monitor.ts';

/** Facts about a plan. They depend on how convolutions are computed. */
export interface Planned {
  /** Hash of graph and memory plan; all ranks must have the same. */
  planHash: string;
  predictedPeakBytes: number;
  /** Sentences for people: what was chosen for this rank's device and why, and what settings of the optimizer cost. */
  choices: readonly string[];
}

/** What the compute thread knows before the first step. Only `choices` and the predicted peak may differ between ranks. */
export interface Built extends Planned {
  kind: 'built';
  /** Fused gradients, ordered by layer; the exchange plan is made of these. */
  buckets: readonly Bucket[];
  /** State at step 0, drawn from training.seed: variables and zeroed optimizer slots. */
  initial: TrainingState;
  /** Peak of the same model under TensorFlow.js's own tape, predicted by shape; see graph/stock/stock.ts. */
  stockPeakBytes: number;
  engine: EngineName;
  layers: number;
  parameters: number;
  /** Training samples of all ranks, if the program declares their number. */
  datasetSize?: number | undefined;
  /** Seconds that each layer takes of a step of one second. Absent if gradients are accumulated over several steps. */
  work?: readonly Layer[];
  /** Set where GPUs exchange gradients among themselves. */
  device?: DeviceIntroduction;
  /** From layer 1 on; on rank 0. */
  layerNames?: readonly string[];
  /** On rank 0, which writes checkpoints. */
  model?: SavedModel;
  /** On rank 0, which tells people about the training. */
  stepMemory?: StepMemory;
  /** Of the program; on rank 0, which gives its state to the others. */
  initialWeights?: string;
  /** On rank 0, which judges what all ranks have measured of validation samples. */
  monitor?: Monitor;
}

/** What the ranks must know of each other's GPUs before they connect them. */
export interface DeviceIntroduction {
  /** As 'NVIDIA H200'. */
  device: string;
  /** As 'NCCL 2.32.3'. */
  library: string;
  /** Rank 0's, see bootstrap.ts; empty on other ranks. */
  uniqueId: Uint8Array;
}
