import { totalBytes } from '../checkpoint/state-buffer.ts';
import type { StateTensor } from '../graph/saved-model.ts';

/** Shared memory for the state that a group rolls back to after a failure. It outlives the compute thread. */
export interface SnapshotBuffer {
  tensors: readonly StateTensor[];
  /** One element: the step that `tensors` hold, or 0 while they are incomplete. */
  step: Int32Array;
}

/** The fraction of time that a rank may spend on snapshots. Two ranks take them, so training loses up to 2 %. */
const maxTimeShare = 0.01;
/** The shortest time between snapshots. A recovery takes longer anyway, so a shorter time would gain nothing. */
const minIntervalMs = 1000;
/** The assumed speed of the first copy, which is slow because it causes the buffer's page faults. */
const firstCopyBytesPerMs = 1e6;

/** Spaces the in-memory snapshots of one rank by their measured cost. */
export class MemorySnapshots {
  readonly #buffer: SnapshotBuffer;
  readonly #clock: () => number;
  #dueMs = 0;

  /** @param clock monotonic milliseconds */
  constructor(buffer: SnapshotBuffer, clock: () => number) {
    this.#buffer = buffer;
    this.#clock = clock;
    this.#schedule(totalBytes(buffer.tensors) / firstCopyBytesPerMs);
  }

  get isDue(): boolean {
    return this.#clock() >= this.#dueMs;
  }

  /**
   * @param drainMs the time that draining the pipeline took, which counts as part of the cost
   * @param copy must throw if the values may be invalid, which leaves the buffer marked as incomplete
   * @returns the cost in milliseconds
   */
  take(step: number, drainMs: number, copy: (targets: readonly StateTensor[]) => void): number {
    const startedMs = this.#clock();
    Atomics.store(this.#buffer.step, 0, 0);
    copy(this.#buffer.tensors);
    Atomics.store(this.#buffer.step, 0, step);
    const costMs = drainMs + this.#clock() - startedMs;
    this.#schedule(costMs);
    return costMs;
  }

  #schedule(costMs: number): void {
    this.#dueMs = this.#clock() + Math.max(minIntervalMs, costMs / maxTimeShare);
  }
}
