import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import { type Endpoint } from '@hayate/worker/communication/channels.ts';
import type { ChannelsOptions } from '../../worker/communication/channels.ts';
import type { TrialResult } from '../../worker/communication/schedule/order-trial.ts';
import type { RecordedStep } from '../../worker/communication/timeline/recorded-step.ts';
import type { AllReducePlan, LinkConstants, Order } from '../../worker/communication/types.ts';
import type { PlannerOptions } from '../../worker/compile/plan-builder.ts';
import type { BuildSummary } from '../../worker/compile/summary.ts';
import type { EngineName, EngineSettings } from '../../worker/engine/engine.ts';
import type { OptimizerOptions } from '../../worker/program/define.ts';
import type { EmulatedStep } from './step/emulate.ts';

/** Settings of a compute thread that a worker's configuration cannot express. */
export interface ComputeOverrides extends Pick<PlannerOptions, 'fixed' | 'microBatchSize'> {
  isBatchResident: boolean;
  /** Replaces these options of the program's optimizer. */
  optimizer?: Pick<OptimizerOptions, 'clip'> | undefined;
}

export type BuiltRank = Pick<
  BuildSummary,
  'buckets' | 'awaitsAll' | 'planHash' | 'predictedPeakBytes' | 'device' | 'sharding' | 'parameters' | 'operations'
>;

export type RankOptions = ChannelsOptions;

/** Connection commands, common to all benchmarks; see rank-main.ts. */
export type ConnectionCommand =
  | { kind: 'connect'; peers: ({ host: string } & Endpoint)[] }
  | { kind: 'calibrate' }
  | { kind: 'close' }
  /** Exits the process immediately. */
  | { kind: 'exit'; code: number };

/** Benchmark-specific commands. */
export type RankCommand =
  /**
   * With `isLagging`, the rank submits a bucket only after the previous bucket has been reduced. With `orders`, the
   * submissions take those orders in turn.
   */
  | { kind: 'steps'; plan: AllReducePlan; steps: number; isLagging?: boolean; orders?: readonly Order[] }
  | { kind: 'time'; plan: AllReducePlan; repeats: number }
  | { kind: 'emulate'; plan: AllReducePlan; step: EmulatedStep; steps: number }
  /** Compiles the training step. With `isBatchResident`, all steps reuse one batch that stays on the device. */
  | {
      kind: 'build';
      config: WorkerConfig;
      engine: EngineName;
      settings: EngineSettings;
      overrides: ComputeOverrides;
      /** If false, the rank waits for another to fill the compilation cache. */
      compiles: boolean;
    }
  /** Connects the GPUs. Sent to all ranks concurrently; each responds with `constants`. */
  | { kind: 'connect-gpus'; uniqueId: Uint8Array; timeoutMs: number }
  /** Starts a rank without peers, which keeps running after its warm-up. `train` then times the next `steps`. */
  | { kind: 'warm-up'; plan: AllReducePlan; constants: LinkConstants; warmupSteps: number; steps: number }
  | { kind: 'train'; plan: AllReducePlan; constants: LinkConstants };

/** Messages from the parent to a rank. */
export type ToRank = ConnectionCommand | RankCommand;

/** Timings and memory use of one rank. The arrays have one entry per step. */
export interface TrainedRank {
  seconds: number[];
  exposedSeconds: number[];
  /** When each step ended, by the process's monotonic clock. */
  endedMs: number[];
  /** Only rank 0 records steps. */
  recorded: RecordedStep[];
  trial?: TrialResult | undefined;
  loss: number | undefined;
  weightsDigest: string;
  measuredPeakBytes: number;
  /** Peak over the entire run, including autotuning; null if allocator statistics are unavailable. */
  allocatorPeakBytes: number | null;
  processPeakBytes: number;
}

/** Timings of a bucket that was all-reduced repeatedly in isolation. */
export interface TimedBucket {
  /** SHA-256 of the first result. */
  digest: string;
  seconds: number[];
  /** Total over all repeats. */
  cpuSeconds: number;
}

/** A period in milliseconds since the backward pass of its step began. Layer 1 is closest to the input. */
interface Period {
  layer: number;
  startMs: number;
  endMs: number;
}

/** An emulated backward pass, the all-reduce of its gradients, and the next forward pass. */
export interface StepTimeline {
  backward: Period[];
  forward: Period[];
  /** One for each bucket. A bucket that is needed earlier may interrupt another. */
  allReduces: Period[];
}

/** Messages from a rank to the parent. Each command gets one response, which may be `failed`. */
export type FromRank =
  | { kind: 'listening'; endpoint: Endpoint }
  | { kind: 'connected' }
  | { kind: 'constants'; constants: LinkConstants }
  /** SHA-256 of the reduced gradients of all steps. */
  | { kind: 'reduced'; digest: string }
  /** All buckets except the first, which is a barrier. */
  | { kind: 'timed'; buckets: TimedBucket[] }
  /** `endedMs` holds each step's end time on the system-wide monotonic clock. */
  | { kind: 'emulated'; endedMs: number[]; lastStep: StepTimeline }
  /** `uniqueId` is set if the engine all-reduces with NCCL. All ranks use rank 0's id. */
  | { kind: 'built'; built: BuiltRank; uniqueId: Uint8Array | undefined }
  | { kind: 'warm' }
  | { kind: 'trained'; result: TrainedRank }
  | { kind: 'closed' }
  | { kind: 'failed'; code: string; message: string; blamedRank?: number | undefined };
