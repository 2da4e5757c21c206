import type { PreparedBatch } from '../queue.ts';
import type { SkippedSample } from '../sample-error.ts';
import type { DataScope } from '../scope.ts';
import type { Chunk, DataPart } from './chunk.ts';

/** Data thread → loader thread. A part is opened before its first chunk. */
export type LoaderRequest =
  | ({ kind: 'open'; part: DataPart; numSamples: number } & Pick<DataScope, 'shared' | 'classes'>)
  | { kind: 'load'; chunk: Chunk };

export interface LoaderResponse {
  /** Absent for `open` and after an error. */
  batch?: PreparedBatch;
  skipped?: readonly SkippedSample[];
  error?: string;
}
