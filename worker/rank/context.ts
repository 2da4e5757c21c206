import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import type { Logger } from 'pino';
import type { EngineName, EngineSettings } from '../engine/engine.ts';
import type { SourceFile } from '../program/source-files.ts';
import type { Environment } from './environment.ts';

/** Made by main.ts, and used in every phase of a worker. */
export interface Context {
  config: WorkerConfig;
  environment: Environment;
  engine: EngineName;
  settings: EngineSettings;
  /** Source files of the training program, as they were before it was loaded. */
  program: readonly SourceFile[];
  log: Logger;
  /** Drawn once a process: tells it from another process of the same rank. */
  incarnation: string;
  /** Monotonic milliseconds. */
  clock: () => number;
  /** Wall clock, for people. */
  now: () => Date;
  /** Aborted when this worker is asked to end. */
  stopping: AbortSignal;
}

/** Times of a worker's membership, milliseconds. */
export const times = {
  heartbeatMs: 200,
  deadMs: 2000,
  helloMs: 3000,
  retryMs: 100,
  /** All ranks have joined before they connect to each other, so that takes seconds if nothing keeps them apart. */
  connectMs: 120_000,
  /** When a rank that cannot reach the others says so in its log. */
  patienceMs: 30_000,
  /** How long an older attempt may hold rank 0's address. */
  olderAttemptMs: 60_000,
  /** How long a failing rank waits for the group's verdict on the first cause. */
  verdictMs: 700,
  /** How long rank 0 waits at the end, so that its last message reaches all members. */
  flushMs: 500,
  /** Time for a common last step after SIGTERM; kubelets wait 30 s by default. */
  stopMs: 25_000,
};
