import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import { allocateState, byteChunks, type StateLayout, withoutSlots } from '../../checkpoint/state-buffer.ts';
import { runTasks } from '../../checkpoint/tasks/pool.ts';
import type { SnapshotBuffer } from '../../step/memory-snapshots.ts';
import { encodeMetadata, type StateMetadata } from './metadata.ts';

/**
 * Whether this rank may take in-memory snapshots. Only rank 0 and the first rank of the last worker qualify. The last
 * worker was chosen because it is the least likely to fail together with rank 0.
 */
export function holdsSnapshots({ rejoin, rank, worldSize, processesPerWorker }: WorkerConfig): boolean {
  return rejoin === true && (rank === 0 || rank === worldSize - processesPerWorker);
}

/** Holds a rank's in-memory snapshot on the main thread. The compute thread writes the tensors. */
export class SnapshotHolder {
  #buffer: SnapshotBuffer | undefined;
  #metadata: StateMetadata | undefined;

  /** Returns the snapshot's buffer. It omits the frozen weights, because rank 0 can always load them again. */
  bufferFor({ tensors }: StateLayout): SnapshotBuffer {
    this.#buffer ??= { tensors: allocateState({ tensors }).tensors, step: new Int32Array(new SharedArrayBuffer(4)) };
    return this.#buffer;
  }

  /** Records the metadata of a snapshot that the compute thread has written. Do not call it after a failure. */
  commit(metadata: StateMetadata): void {
    this.#metadata = metadata;
  }

  get chunks(): Uint8Array[] {
    return this.#buffer?.tensors.flatMap(({ data }) => byteChunks(data)) ?? [];
  }

  /** Returns the snapshot without frozen weights, or undefined in the same cases as {@link offer}. */
  async read(): Promise<(StateMetadata & Pick<SnapshotBuffer, 'tensors'>) | undefined> {
    return (await this.offer()) === undefined ? undefined : { ...this.#metadata!, tensors: this.#buffer!.tensors };
  }

  /**
   * Returns the snapshot's encoded metadata. Returns undefined if {@link commit} was not called for the snapshot, or if
   * a weight is NaN or infinite. Call this method only between attempts.
   */
  async offer(): Promise<string | undefined> {
    const buffer = this.#buffer;
    const metadata = this.#metadata;
    if (buffer === undefined || metadata?.step !== Atomics.load(buffer.step, 0)) return undefined;
    const finite = await runTasks(withoutSlots(buffer.tensors), () => ({ kind: 'allFinite' }));
    return finite.includes(false) ? undefined : encodeMetadata(metadata);
  }
}
