import type { ShardingKind } from '@hayate/crds/memory.ts';
import type { TrainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { onlyEvaluates } from '@hayate/crds/worker-config.ts';
import type { EarlierModelRequest } from '../checkpoint/earlier-model.ts';
import type { FewerPods } from '../compile/alternatives.ts';
import type { Candidate, UpdateTime } from '../compile/budget/estimate.ts';
import type { LinkOverrides } from '../compile/machine.ts';
import type { MemoryAccount } from '../engine/device-memory.ts';
import type { EngineName, EngineSettings } from '../engine/engine.ts';
import type { GpuModel } from '../engine/gpu-models.ts';
import { resolveLocation } from '../io/storage/location.ts';

export interface DryRunRequest {
  job: { name: string; namespace: string; spec: TrainingJobSpec };
  /** Base for a relative program path. */
  cwd: string;
  /** Absolute path of the checkpoint volume, for the models of earlier jobs. */
  volume: string;
}

export function earlierModelRequestOf({ job: { name, namespace, spec }, volume }: DryRunRequest): EarlierModelRequest {
  const directory = resolveLocation(volume, spec.checkpoint.directory);
  return { directory, job: { name, namespace, uid: 'dry-run' }, exportsModel: !onlyEvaluates(spec) };
}

export interface PlanOptions {
  /** The GPU to plan for. It overrides both the job's GPU and this machine's. */
  gpu?: GpuModel | undefined;
  /** Overrides the assumed properties of the job's network. */
  link?: LinkOverrides | undefined;
  /** Whether to compare the plan with its alternatives and with stock TensorFlow.js, which takes much longer. */
  isVerbose?: boolean | undefined;
  /** If set, step times are predicted for other world sizes too. */
  scaling?: ScalingOptions | undefined;
}

/** Predicted memory of one rank, and its engine settings. */
export interface Prediction {
  name: string;
  namespace: string;
  workers: number;
  /** World size. */
  ranks: number;
  batchSize: number;
  globalBatchSize: number;
  /** Set if the job has training.epochs and its data is on this machine. */
  duration?: { epochs: number; steps: number };
  /** The job's steps. Unset if they depend on data that is not on this machine. */
  steps?: number | undefined;
  settings: EngineSettings;
  /** The workers' engine. Undefined if it is unavailable locally, in which case memory is estimated from shapes. */
  engine: EngineName | undefined;
  /** Set if the job is planned for a GPU other than this machine's. See `SelectedGpu`. */
  gpu?: { name: string; memoryBytes: number; isAssumed: boolean; assumption?: string | undefined };
  /** The number of trainable parameters. */
  parameters: number;
  frozenParameters: number;
  /** Set for a Hugging Face model. `downloadBytes` is undefined if the Hub was not reached. */
  baseModel?: { downloadBytes: number | undefined; isReferenced: boolean; exportsAdapter: boolean } | undefined;
  layers: number;
  peakBytes: number;
  /** The part of the peak that is always in use: weights, optimizer state, constants and gradient buffers. */
  baseBytes: number;
  /** Unset on CPUs. */
  memoryAccount?: MemoryAccount | undefined;
  /** Description of the operation at which the peak occurs. */
  peakAt: string;
  /** Host memory to request for one rank. */
  hostBytes: number;
  /** Host memory for prefetched batches. */
  readAheadBytes: number;
  /** Total size of the buffers allocated in a step. */
  allocatedBytes: number;
  /** The part of `allocatedBytes` that reuses memory freed in the same step. */
  reusedBytes: number;
  sharding: ShardingKind;
  /** `memory.sharding`. */
  requestedSharding: ShardingKind | 'Auto';
  /** Notes from the compiler. */
  choices: readonly string[];
  /** Descriptions of the overhead of optimizer settings. */
  optimizerCosts: readonly string[];
  /** Peak of a stock TensorFlow.js training step, or 0 if it cannot train the program. Only if verbose. */
  stockPeakBytes?: number;
  forecast: Forecast;
  /** Messages about settings that have no effect, and about why the job cannot run on this machine. */
  warnings: readonly string[];
  /** Only if verbose. */
  tradeOff?: TradeOff;
  /** Set if requested in the options. */
  scaling?: Scaling;
}

/** How fast a job runs, by the planner's cost model. Times are per optimizer update. */
export interface Forecast extends UpdateTime {
  gradientAccumulationSteps: number;
  limit: 'computation' | 'memory' | 'network' | 'linksWithinNode';
  /** The total rate of a node's network links. */
  bitsPerSecond: number;
  isBandwidthAssumed: boolean;
  /** What would speed up a job that waits for the network. */
  advice: string | undefined;
  /** Set if the job would be faster on fewer pods. */
  fewerPods: FewerPods | undefined;
  /** The job with `communication.quantization: Int4`, if that fits and is much faster. */
  withInt4?: Candidate | undefined;
  /** The techniques of the plan, in words. */
  strategy: string;
  budgetBytes: number | undefined;
  /** The memory limit or request in the job's spec. */
  podMemoryBytes: number | undefined;
}

/** Estimates of how memory can be traded for time. */
export interface TradeOff {
  /** By decreasing peak. Times are relative to the first. */
  plans: readonly { peakBytes: number; relativeTime: number; description: string; isChosen: boolean }[];
  /** What fits the budget: the largest batch per rank (no micro-batches), and the fewest ranks at the job's batch. */
  budget?: { bytes: number; largestBatchSize: number; fewestRanks?: number | undefined };
}

export interface ScalingOptions {
  worldSizes: readonly number[];
  /** Defaults to `workers.processesPerWorker`. */
  ranksPerNode?: number | undefined;
  /** The measured compute time of a step of the job. The cost model's compute times are scaled to agree with it. */
  stepSeconds: number | undefined;
}

/** The job at other world sizes, with the same batch size per rank (weak scaling). */
export interface Scaling {
  isMeasured: boolean;
  ranksPerNode: number;
  /** `fits` is false if even the smallest plan exceeds the memory budget. */
  worlds: readonly (UpdateTime & {
    worldSize: number;
    samplesPerSecond: number;
    sharding: ShardingKind;
    fits: boolean;
  })[];
}

/** An error in the job or its program, with a message for the user. */
export class DryRunError extends Error {
  override readonly name = 'DryRunError';
}
