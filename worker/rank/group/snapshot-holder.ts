import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import { allocateState, byteChunks, type StateLayout, withoutSlots } from '../../checkpoint/state-buffer.ts';
import { runTasks } from '../../checkpoint/tasks/pool.ts';
import type { SnapshotBuffer } from '../../step/memory-snapshots.ts';
import { encodeMetadata, type StateMetadata } from './metadata.ts';

/**
 * Whether this rank may take in-memory snapshots. The second holder covers the loss of rank 0, and is the least likely
 * to share its node.
 */
export function holdsSnapshots({ rejoin, rank, worldSize, processesPerWorker }: WorkerConfig): boolean {
  return rejoin === true && (rank === 0 || rank === worldSize - processesPerWorker);
}

/** The main thread's side of a rank's in-memory snapshot. */
export class SnapshotHolder {
  #buffer: SnapshotBuffer | undefined;
  #metadata: StateMetadata | undefined;

  /** Frozen weights are omitted, because rank 0 can always load them again. */
  bufferFor({ tensors }: StateLayout): SnapshotBuffer {
    this.#buffer ??= { tensors: allocateState({ tensors }).tensors, step: new Int32Array(new SharedArrayBuffer(4)) };
    return this.#buffer;
  }

  /** Call for each snapshot that the compute thread reports before a failure. */
  commit(metadata: StateMetadata): void {
    this.#metadata = metadata;
  }

  get chunks(): Uint8Array[] {
    return this.#buffer?.tensors.flatMap(({ data }) => byteChunks(data)) ?? [];
  }

  /** The snapshot without its frozen weights, under the conditions of {@link offer}. */
  async read(): Promise<(StateMetadata & Pick<SnapshotBuffer, 'tensors'>) | undefined> {
    return (await this.offer()) === undefined ? undefined : { ...this.#metadata!, tensors: this.#buffer!.tensors };
  }

  /** The encoded metadata of the snapshot, if it is complete, committed and finite. Call only between attempts. */
  async offer(): Promise<string | undefined> {
    const buffer = this.#buffer;
    const metadata = this.#metadata;
    if (buffer === undefined || metadata?.step !== Atomics.load(buffer.step, 0)) return undefined;
    const finite = await runTasks(withoutSlots(buffer.tensors), () => ({ kind: 'allFinite' }));
    return finite.includes(false) ? undefined : encodeMetadata(metadata);
  }
}
