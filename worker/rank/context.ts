import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import type { Logger } from 'pino';
import type { EngineName, EngineSettings } from '../engine/engine.ts';
import type { SourceFile } from '../program/program-files.ts';
import type { Environment } from './environment.ts';
import type { Fabric } from './fabric/fabric.ts';
import type { Outages } from './outages.ts';

/** Process-wide dependencies, created by main.ts. */
export interface Context {
  config: WorkerConfig;
  environment: Environment;
  engine: EngineName;
  settings: EngineSettings;
  /** Warnings about settings that the engine ignores. */
  engineWarnings: readonly string[];
  /** The source files of the training program. They are hashed before the program is loaded. */
  program: readonly SourceFile[];
  log: Logger;
  /** Monotonic milliseconds. */
  clock: () => number;
  /** Wall clock, for user-facing timestamps. */
  now: () => Date;
  /** Aborted on SIGTERM. */
  stopping: AbortSignal;
  outages?: Outages;
  /** Set on a GPU. Returns the driver's error if the rank's CUDA context has faulted. */
  gpuFault?: (() => string | undefined) | undefined;
  /** Set if the rank uses NCCL. */
  fabric?: Fabric;
}

/** Timeouts and intervals for joining and leaving the process group. */
export const times = {
  helloMs: 3000,
  retryMs: 100,
  /** Timeout for connecting to peers. The peers are already running, so a long wait means that traffic is blocked. */
  connectMs: 120_000,
  /** Delay before rank 0 of a new group sends its address to the workers that have not joined yet. */
  announceAfterMs: 1000,
  /** Delay before a worker that has not joined its new group tests which peers it can reach. */
  callNeighborAfterMs: 5000,
  /** Delay before logging that rank 0 or another peer is unreachable. */
  warnAfterMs: 30_000,
  /** How long a rank keeps retrying while rank 0's address still leads to a pod of an older attempt. */
  olderAttemptMs: 60_000,
  /** How long a failing rank waits for the process group to determine the root cause of the failure. */
  rootCauseTimeoutMs: 700,
  /** How long rank 0 waits before it exits, so that its last message reaches all ranks. */
  flushMs: 500,
  /** How long rank 0 waits for the program's callbacks if training has finished, or if it was interrupted. */
  callbacksFinishedMs: 30_000,
  callbacksInterruptedMs: 1000,
  mlflowInterruptedMs: 3000,
  /**
   * The same for callbacks and MLflow, if rank 0 exits because of another rank. It is within the usual grace period.
   */
  queuesAfterPeerFailureMs: 20_000,
  /** The time reserved at the end of the pod's grace period for writing the termination message. */
  exitMs: 2000,
};
