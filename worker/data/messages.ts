import type { ComputeFailure } from '../errors/termination.ts';
import type { Example } from '../graph/example.ts';
import type { DataContext } from '../program/define.ts';
import type { ProgramSource } from '../program/load.ts';
import type { Wanted } from './batch.ts';
import type { BatchQueue } from './queue.ts';
import type { Place, Span } from './source.ts';

/** What the data thread begins with. */
export interface OpenRequest {
  program: ProgramSource;
  /** The program's path counts from here. */
  directory: string;
  /** As they are in the manifest. */
  given: Readonly<Record<string, unknown>>;
  context: Omit<DataContext<unknown>, 'tf' | 'parameters'>;
}

/** Compute thread → data thread: fill `queue` with batches. */
export type ToData =
  | { kind: 'training'; wanted: readonly Wanted[]; place: Place & Span; queue: BatchQueue }
  | { kind: 'validationData'; wanted: readonly Wanted[]; place: Place; queue: BatchQueue };

/** Data thread → compute thread. `failed` comes before the queue is marked as failed. */
export type FromData =
  | { kind: 'opened'; example: Example | undefined; samples: number | undefined }
  | { kind: 'failed'; failure: ComputeFailure };
