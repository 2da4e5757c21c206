import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import { type Endpoint } from '@hayate/worker/communication/channels.ts';
import type { ChannelsOptions } from '../../worker/communication/channels.ts';
import type { AllReducePlan, Bucket, LinkConstants } from '../../worker/communication/types.ts';
import type { Planned } from '../../worker/compile/summary.ts';
import type { EngineName, EngineSettings } from '../../worker/engine/engine.ts';
import type { EmulatedStep } from './step/emulate.ts';

export type RankOptions = ChannelsOptions;

/** Orders about connections, for all ranks; see rank-main.ts. */
export type LinkOrder =
  | { kind: 'connect'; peers: ({ host: string } & Endpoint)[] }
  | { kind: 'calibrate' }
  | { kind: 'close' }
  /** Ends the process at once. */
  | { kind: 'exit'; code: number };

/** Orders for the ranks of one benchmark. */
export type RankOrder =
  | { kind: 'steps'; plan: AllReducePlan; steps: number }
  | { kind: 'time'; plan: AllReducePlan; repeats: number }
  | { kind: 'emulate'; plan: AllReducePlan; step: EmulatedStep; steps: number }
  /** Builds a training. With `isBatchResident`, all steps use the same batch, which stays on the device. */
  | { kind: 'build'; config: WorkerConfig; engine: EngineName; settings: EngineSettings; isBatchResident: boolean }
  /** Asks rank 0 for the bytes by which GPUs connect. */
  | { kind: 'invite' }
  /** Connects GPUs. All ranks get this at the same time, and answer with `constants`. */
  | { kind: 'connect-gpus'; uniqueId: Uint8Array; timeoutMs: number }
  | { kind: 'train'; plan: AllReducePlan };

/** Messages from the parent to a rank. */
export type ToRank = LinkOrder | RankOrder;

/** Times and memory of a rank. The lists have an entry for each step. */
export interface TrainedRank {
  seconds: number[];
  exposedSeconds: number[];
  /** When each step ended, by the process's monotonic clock. */
  endedMs: number[];
  loss: number | undefined;
  weightsDigest: string;
  measuredPeakBytes: number;
  /** Peak of the whole training, with the choice of algorithms; null if there is no allocator to ask. */
  allocatorPeakBytes: number | null;
  processPeakBytes: number;
}

/** A bucket that was exchanged several times while nothing else was. */
export interface TimedBucket {
  /** sha256 of the first sum. */
  digest: string;
  seconds: number[];
  /** Of all exchanges together. */
  cpuSeconds: number;
}

/** Messages from a rank to the parent. Each order gets one answer, or `failed`. */
export type FromRank =
  | { kind: 'listening'; endpoint: Endpoint }
  | { kind: 'connected' }
  /** `planned` takes the place of what a rank of a training has built before. */
  | { kind: 'constants'; constants: LinkConstants; planned?: Planned }
  /** sha256 of all sums of all steps. */
  | { kind: 'summed'; digest: string }
  /** All buckets except the first, which is a barrier. */
  | { kind: 'timed'; buckets: TimedBucket[] }
  /** `endedMs`: when each step was over, on a clock that all processes of the machine share. */
  | { kind: 'emulated'; endedMs: number[] }
  /** `NCCL unique id` is there if GPUs exchange gradients among themselves. All ranks use that of rank 0. */
  | { kind: 'built'; buckets: readonly Bucket[]; planned: Planned; uniqueId: Uint8Array | undefined }
  | { kind: 'trained'; result: TrainedRank }
  | { kind: 'invited'; uniqueId: Uint8Array }
  | { kind: 'closed' }
  | { kind: 'failed'; code: string; message: string; blamedRank?: number | undefined };
