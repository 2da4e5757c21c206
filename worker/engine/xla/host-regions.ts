import { tensorBytes } from '../computation.ts';
import type { BufferId, DeviceBuffer, PjrtClient } from './pjrt/client.ts';

/** The id of a buffer whose region holds another one. */
export const evicted: BufferId = -1;

/**
 * Lets communication buffers share memory on the CPU plugin. Its executions have no stream that would order accesses to
 * overlapping views, so only the buffer that was used last exists.
 */
export class HostRegions {
  readonly #client: PjrtClient;
  readonly #regions = new WeakMap<DeviceBuffer, readonly DeviceBuffer[]>();

  constructor(client: PjrtClient) {
    this.#client = client;
  }

  /** All of the buffers must be {@link evicted}. */
  add(region: readonly DeviceBuffer[]): void {
    for (const buffer of region) this.#regions.set(buffer, region);
  }

  /** Call before a buffer is written. Contents that its region has lost read as NaN. */
  occupy(buffer: DeviceBuffer): void {
    if (buffer.id !== evicted) return;
    for (const other of this.#regions.get(buffer)!) {
      if (other.id !== evicted) this.#client.destroy(other.id);
      other.id = evicted;
    }
    buffer.id = this.#client.upload(new Uint8Array(tensorBytes(buffer)).fill(0xff), buffer);
  }
}
