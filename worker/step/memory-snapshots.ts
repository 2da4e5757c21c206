import { totalBytes } from '../checkpoint/state-buffer.ts';
import type { StateTensor } from '../graph/saved-model.ts';

/**
 * Shared memory that holds a snapshot of the training state. After a failure, training can roll back to the snapshot.
 * The memory stays valid after the compute thread has exited.
 */
export interface SnapshotBuffer {
  tensors: readonly StateTensor[];
  /** A single element: the step of the snapshot in `tensors`, or 0 while the snapshot is incomplete. */
  step: Int32Array;
}

/**
 * The fraction of time that one rank may spend on snapshots. Two ranks of a job take snapshots, and all other ranks
 * wait for them, so training loses up to 2 %.
 */
const maxTimeShare = 0.01;
/** The minimum time between snapshots. A recovery takes longer anyway, so more frequent snapshots gain nothing. */
const minIntervalMs = 1000;
/** The assumed copy speed, used to schedule the first snapshot. It is low because the first copy causes page faults. */
const firstCopyBytesPerMs = 1e6;

/** Takes the in-memory snapshots of one rank. The longer a snapshot takes, the later the next snapshot is due. */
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
   * @param drainMs the time spent waiting for steps in flight to finish, which counts toward the snapshot's cost
   * @param copy copies the state. If the values may be invalid, it must throw, so that the snapshot stays incomplete.
   * @returns the snapshot's cost in milliseconds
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
