import { tensorBytes } from '../computation.ts';
import { filledBytes } from '../tensor.ts';
import type { BufferId, DeviceBuffer, PjrtClient } from './pjrt/client.ts';

/** The id of a buffer that currently has no memory, for example because another buffer occupies its memory region. */
export const evicted: BufferId = -1;

/**
 * Emulates, on the CPU plugin, communication buffers that share one memory region. The buffers do not really overlap.
 * Instead, only the most recently used buffer of a region stays allocated. Real overlap would be unsafe, because the
 * CPU plugin has no stream that orders memory accesses.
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

  /**
   * Call this method before writing to `buffer`. If `buffer` is evicted, the method frees the other buffers of the same
   * region. It then allocates new memory for `buffer`, filled with NaNs.
   */
  occupy(buffer: DeviceBuffer): void {
    if (buffer.id !== evicted) return;
    for (const other of this.#regions.get(buffer)!) {
      if (other.id !== evicted) this.#client.destroy(other.id);
      other.id = evicted;
    }
    buffer.id = this.#client.upload(filledBytes(tensorBytes(buffer), 0xff), buffer);
  }
}
