import type { EventLoopUtilization } from 'node:perf_hooks';
import { Worker } from 'node:worker_threads';
import { textOf } from '../../program/program-error.ts';
import type { OpenRequest } from '../messages.ts';
import type { PreparedBatch } from '../queue.ts';
import type { SkippedSample } from '../sample-error.ts';
import type { DataPart } from '../samples.ts';
import type { DataScope } from '../scope.ts';
import type { Chunk } from './chunk.ts';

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

/** The data thread's handle of one loader thread, which ends with it. */
export class LoaderThread {
  readonly parts = new Map<DataPart, 'opening' | 'open'>();
  readonly #worker: Worker;
  readonly #pending = new Map<number, (response: LoaderResponse) => void>();
  #nextId = 0;

  constructor(request: OpenRequest, onExit: (reason: string) => void) {
    this.#worker = new Worker(new URL('./thread.ts', import.meta.url), { name: 'loader', workerData: request });
    this.#worker.on('message', ({ id, response }: { id: number; response: LoaderResponse }) => {
      this.#pending.get(id)?.(response);
      this.#pending.delete(id);
    });
    let error = 'it exited';
    this.#worker.on('error', (thrown) => {
      error = textOf(thrown);
    });
    this.#worker.on('exit', () => {
      onExit(error);
      for (const resolve of this.#pending.values()) resolve({ error });
    });
  }

  get pending(): number {
    return this.#pending.size;
  }

  get eventLoop(): EventLoopUtilization {
    return this.#worker.performance.eventLoopUtilization();
  }

  call(request: LoaderRequest): Promise<LoaderResponse> {
    const id = this.#nextId++;
    this.#worker.postMessage({ id, request });
    return new Promise((resolve) => this.#pending.set(id, resolve));
  }

  close(): void {
    void this.#worker.terminate();
  }
}
