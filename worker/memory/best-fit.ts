const alignmentBytes = 256;
/** An allocation splits a free chunk only if at least half of the chunk, or this many bytes, would be left over. */
const maxWasteBytes = 128 * 2 ** 20;

interface Chunk {
  bytes: number;
  isFree: boolean;
  previous: Chunk | undefined;
  next: Chunk | undefined;
  address: number;
}

/**
 * Simulates XLA's allocator (xla/tsl/framework/bfc_allocator.cc) on one contiguous pool. It picks the smallest free
 * chunk that fits, prefers the lower address in a tie, and merges adjacent free chunks.
 */
export class BestFitAllocator {
  readonly #free = new Set<Chunk>();
  readonly #used = new Map<number, Chunk>();

  constructor(poolBytes: number) {
    const bytes = Math.floor(poolBytes / alignmentBytes) * alignmentBytes;
    this.#free.add({ address: 0, bytes, isFree: true, previous: undefined, next: undefined });
  }

  /** Returns the address, or undefined if no free chunk is large enough. `requestedBytes` must be positive. */
  allocate(requestedBytes: number): number | undefined {
    const bytes = Math.ceil(requestedBytes / alignmentBytes) * alignmentBytes;
    let best: Chunk | undefined;
    for (const chunk of this.#free) {
      if (chunk.bytes < bytes) continue;
      if (best === undefined || (chunk.bytes - best.bytes || chunk.address - best.address) < 0) best = chunk;
    }
    if (best === undefined) return undefined;
    if (best.bytes >= 2 * bytes || best.bytes - bytes >= maxWasteBytes) this.#split(best, bytes);
    best.isFree = false;
    this.#free.delete(best);
    this.#used.set(best.address, best);
    return best.address;
  }

  free(address: number): void {
    const chunk = this.#used.get(address)!;
    this.#used.delete(address);
    chunk.isFree = true;
    this.#free.add(chunk);
    if (chunk.next?.isFree) this.#absorbNext(chunk);
    if (chunk.previous?.isFree) this.#absorbNext(chunk.previous);
  }

  #split(chunk: Chunk, bytes: number): void {
    const { address, next } = chunk;
    const rest = { address: address + bytes, bytes: chunk.bytes - bytes, isFree: true, previous: chunk, next };
    if (next !== undefined) next.previous = rest;
    chunk.next = rest;
    chunk.bytes = bytes;
    this.#free.add(rest);
  }

  #absorbNext(chunk: Chunk): void {
    const absorbed = chunk.next!;
    this.#free.delete(absorbed);
    chunk.bytes += absorbed.bytes;
    chunk.next = absorbed.next;
    if (chunk.next !== undefined) chunk.next.previous = chunk;
  }
}
