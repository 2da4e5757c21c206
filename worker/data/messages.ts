import type { ComputeFailure } from '../errors/termination.ts';
import type { Example } from '../graph/example.ts';
import type { Call } from '../io/thread-calls.ts';
import type { DataContext } from '../program/define.ts';
import type { ProgramSource } from '../program/load.ts';
import type { FeedSpec } from './batch.ts';
import type { Length } from './epochs.ts';
import type { BatchQueue } from './queue.ts';
import type { SampleOutputs } from './results/row-result.ts';
import type { DataProgress } from './scope.ts';
import type { DataShard, StepRange } from './source.ts';

/** The `workerData` of the data thread. */
export interface OpenRequest {
  program: ProgramSource;
  /** Base directory for the program's path. */
  directory: string;
  rawParameters: Readonly<Record<string, unknown>>;
  length?: Length;
  context: Omit<DataContext<unknown>, 'tf' | 'parameters' | 'globalBatchSize'> & Pick<DataShard, 'globalBatchSize'>;
}

/** Compute thread → data thread: fill `queue` with batches. */
export type ToData =
  | { kind: 'training'; specs: readonly FeedSpec[]; shard: DataShard & StepRange; queue: BatchQueue }
  | { kind: 'validationData'; specs: readonly FeedSpec[]; shard: DataShard; queue: BatchQueue };

/** Compute thread → data thread: call a method of `ProgramData`. The response is `answer`. */
export type Question =
  | [name: 'fingerprint' | 'digestFirstBatches' | 'overlap', specs: readonly FeedSpec[] | undefined]
  | [name: 'rowResults', samples: readonly SampleOutputs[]];

/** Data thread → compute thread. On an error, the data thread first sends `failed`, then marks the queue as failed. */
export type FromData =
  | { kind: 'opened'; example: Example | undefined; samples: number | undefined; isSharded: boolean }
  | ({ kind: 'answer' } & Call<unknown>)
  | { kind: 'progress'; progress: DataProgress }
  | { kind: 'warning'; message: string }
  | { kind: 'failed'; failure: ComputeFailure };
