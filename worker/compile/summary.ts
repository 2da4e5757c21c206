import type { ShardingKind } from '@hayate/crds/memory.ts';
import type { JobIdentity } from '../checkpoint/identity.ts';
import type { StateLayout } from '../checkpoint/state-buffer.ts';
import type { Layer, Operation } from '../communication/schedule/predict-step.ts';
import type { Bucket } from '../communication/types.ts';
import type { MemoryAccount } from '../engine/device-memory.ts';
import type { EngineName } from '../engine/engine.ts';
import type { SavedModel } from '../graph/saved-model.ts';
import type { StepMemory } from '../memory/profile.ts';
import type { Monitor } from '../program/validation/monitor.ts';
import type { Candidate } from './budget/estimate.ts';
import type { Machine } from './machine.ts';
import type { StepWork } from './step-work.ts';
import type { WeightedUpdate } from './update-operations.ts';

/** Sent by the compute thread after compilation. Ranks differ only in `choices`, the predicted peak and their shard. */
export interface BuildSummary {
  kind: 'built';
  /** Hash of the graph and memory plan. Must match across ranks. */
  planHash: string;
  predictedPeakBytes: number;
  /** Undefined on CPUs. */
  memoryAccount?: MemoryAccount | undefined;
  gradientAccumulationSteps: number;
  /** Human-readable notes on the choices made for this rank's device and on the cost of the optimizer options. */
  choices: readonly string[];
  /** Gradient buckets in layer order, then any bucket of counts. The all-reduce plan is built from them. */
  buckets: readonly Bucket[];
  /** See `AllReducePlan.awaitsAll`. */
  awaitsAll: boolean;
  sharding: ShardingKind;
  /** What this rank holds of the state. */
  layout: StateLayout;
  /** The frozen weights that the device holds in bfloat16. */
  bfloat16Weights: ReadonlySet<string>;
  hasInitialWeights: boolean;
  /** Host memory to request for this rank. */
  hostBytes: number;
  /** Predicted peak memory with the TensorFlow.js gradient tape (graph/stock). 0 with XLA, and on ranks above 0. */
  stockPeakBytes: number;
  engine: EngineName;
  layers: number;
  parameters: number;
  stepWork?: StepWork;
  /** Training samples of all ranks, if the program declares their number. */
  datasetSize?: number | undefined;
  /** Time per layer, normalized to a one-second step. */
  work: readonly Layer[];
  /** False with gradient accumulation, micro-batches, sharding or training.maxSkippedSteps. */
  allReducesEveryStep: boolean;
  /** See `ModelledUpdate`. */
  operations: readonly Operation[];
  /** Set on rank 0 only. */
  shardingComparison?: ShardingComparison | undefined;
  /** Set if gradients are all-reduced directly between GPUs. */
  device?: DeviceHandshake;
  /** Index 0 holds the name of layer 1. Rank 0 only. */
  layerNames?: readonly string[];
  /** Only on rank 0, which writes checkpoints. */
  model?: SavedModel;
  /** Only on rank 0, which writes the report. */
  stepMemory?: StepMemory;
  /** The optimizer's options as text. Only on rank 0, for the report. */
  optimizer?: Record<string, string>;
  /** The program's `initialWeights`. Only on rank 0, which broadcasts its state, unless weights are sharded. */
  initialWeights?: string;
  /** A summary of how the rows of each text dataset became samples. */
  data?: string[];
  /** Set if the program has validation data. */
  monitor?: Monitor;
  /** Whether the program validates periodically, and so stores its best model. */
  savesBest?: boolean;
  hasCallbacks?: boolean;
}

/** The data for checking whether `memory.sharding: Auto` would choose another strategy at another bandwidth. */
export interface ShardingComparison {
  machine: Machine;
  chosen: ComparedPlan;
  /** The best sharded strategy if `chosen` is unsharded, and vice versa. */
  alternative: ComparedPlan;
}

export interface ComparedPlan {
  candidate: Candidate;
  terms: readonly WeightedUpdate[];
}

/** The summary with the job's identity, which a worker's compute thread adds. */
export interface IdentifiedBuild extends BuildSummary {
  identity: JobIdentity;
}

/** GPU information that ranks share before they create the communicator. */
export interface DeviceHandshake {
  /** For example 'NVIDIA H200'. */
  device: string;
  /** For example 'NCCL 2.32.3'. */
  library: string;
  /** The NCCL unique id on rank 0, empty on other ranks. */
  uniqueId: Uint8Array;
}
