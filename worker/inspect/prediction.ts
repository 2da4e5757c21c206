import type { PredictedWorld } from '../communication/schedule/predict-world.ts';
import type { EngineName, EngineSettings } from '../engine/engine.ts';

export interface DryRunOptions {
  /** Largest convolution workspace, added to the peak. */
  workspaceBytes: number;
  /** Whether to check the first batch and the initial weights. */
  checksInputs: boolean;
  /** If set, step times are predicted too. */
  scaling?: ScalingOptions | undefined;
}

/** Predicted memory of one rank, in bytes, and where it would compute. */
export interface Prediction {
  name: string;
  namespace: string;
  workers: number;
  /** Processes of all workers. */
  ranks: number;
  batchSize: number;
  globalBatchSize: number;
  /** Set if the job has training.epochs and its data is on this machine. */
  duration?: { epochs: number; steps: number };
  settings: EngineSettings;
  /** The workers' engine; undefined where it is not on this machine and bytes were counted from shapes. */
  engine: EngineName | undefined;
  parameters: number;
  layers: number;
  /** At the peak, without `workspaceBytes`. */
  peakBytes: number;
  /** The part of the peak that is always in use: weights, optimizer state, constants, and receive buffers of GPUs. */
  baseBytes: number;
  /** What runs at the peak, in words. */
  peakAt: string;
  workspaceBytes: number;
  /** Of main memory, for batches that are read ahead. */
  readAheadBytes: number;
  /** Of all buffers that a step makes. */
  allocatedBytes: number;
  /** How many of these have room in what the same step has freed. */
  reusedBytes: number;
  /** Choices that were measured on the device, in sentences. The peak then includes workspaces. */
  choices: readonly string[];
  /** What settings of the optimizer cost, in sentences. */
  optimizerCosts: readonly string[];
  /** TensorFlow.js's own training step; 0 where it cannot train the program. */
  stockPeakBytes: number;
  /** Set if requested in the options. */
  scaling?: Scaling;
}

export interface ScalingOptions {
  worldSizes: readonly number[];
  bitsPerSecond: number;
  latencySeconds: number;
  /** Compute time of one rank per step. Measured on this machine if undefined. */
  stepSeconds: number | undefined;
}

/** How long steps take on other numbers of ranks, each with as many samples as now. */
export interface Scaling {
  options: ScalingOptions;
  /** What a rank computes in a step. */
  computeSeconds: number;
  gradientBytes: number;
  /** One of so many steps exchanges gradients: `worlds` are about that one. */
  gradientAccumulationSteps: number;
  /** By index of a variable. */
  layerOf: readonly number[];
  worlds: readonly PredictedWorld[];
}

/** An error in the job or its program, with a message for the user. */
export class DryRunError extends Error {
  override readonly name = 'DryRunError';
}
