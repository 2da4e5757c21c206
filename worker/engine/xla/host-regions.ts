import { tensorBytes } from '../computation.ts';
import { filledBytes } from '../tensor.ts';
import type { BufferId, DeviceBuffer, PjrtClient } from './pjrt/client.ts';

/** The id of a buffer that currently has no memory, for example because another buffer occupies its region. */
export const evicted: BufferId = -1;

/**
 * Lets communication buffers share memory on the CPU plugin, by keeping only the last used buffer of each region.
 * Overlapping views would be unsafe, because the plugin has no stream to order their accesses.
 */
export class HostRegions {
  readonly #client: PjrtClient;
  readonly #regions = new WeakMap<DeviceBuffer, readonly DeviceBuffer[]>();

  constructor(client: PjrtClient) {
    this.#client = client;
  }

  /** Registers buffers that share one region. All of them must be {@link evicted}. */
  add(region: readonly DeviceBuffer[]): void {
    for (const buffer of region) this.#regions.set(buffer, region);
  }

  /** Gives the region to `buffer`, before the buffer is written. An evicted buffer comes back filled with NaN. */
  occupy(buffer: DeviceBuffer): void {
    if (buffer.id !== evicted) return;
    for (const other of this.#regions.get(buffer)!) {
      if (other.id !== evicted) this.#client.destroy(other.id);
      other.id = evicted;
    }
    buffer.id = this.#client.upload(filledBytes(tensorBytes(buffer), 0xff), buffer);
  }
}
