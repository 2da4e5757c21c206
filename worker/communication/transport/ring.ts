import { ConnectionClosedError } from './stream.ts';

/**
 * The indexes of the counters at the start of the ring's shared memory. `written` and `taken` count bytes. `changes`
 * increases whenever another counter changes, so that a thread can wait for any change.
 */
const words = { written: 0, taken: 1, closed: 2, changes: 3 } as const;
const dataOffset = 64;

/**
 * A single-producer, single-consumer ring buffer in shared memory. After it is closed, waiting threads throw
 * {@link ConnectionClosedError}.
 */
export class Ring {
  readonly memory: SharedArrayBuffer;
  readonly #words: Int32Array;
  readonly #bytes: Uint8Array;

  constructor(memory: SharedArrayBuffer) {
    this.memory = memory;
    this.#words = new Int32Array(memory, 0, dataOffset / 4);
    this.#bytes = new Uint8Array(memory, dataOffset);
  }

  /** @param capacity in bytes, a power of two */
  static ofCapacity(capacity: number): Ring {
    return new Ring(new SharedArrayBuffer(dataOffset + capacity));
  }

  get filled(): number {
    return (Atomics.load(this.#words, words.written) - Atomics.load(this.#words, words.taken)) | 0;
  }

  get freeBytes(): number {
    return this.#bytes.length - this.filled;
  }

  /** Writes as many bytes as fit and returns the count. */
  put(bytes: Uint8Array): number {
    const count = Math.min(bytes.length, this.freeBytes);
    const start = Atomics.load(this.#words, words.written) & (this.#bytes.length - 1);
    const first = Math.min(count, this.#bytes.length - start);
    this.#bytes.set(bytes.subarray(0, first), start);
    this.#bytes.set(bytes.subarray(first, count), 0);
    this.#change('written', count);
    return count;
  }

  /** Copies the next bytes without consuming them. The ring must hold at least `into.length` bytes. */
  peek(into: Uint8Array): void {
    const start = Atomics.load(this.#words, words.taken) & (this.#bytes.length - 1);
    const first = Math.min(into.length, this.#bytes.length - start);
    into.set(this.#bytes.subarray(start, start + first));
    into.set(this.#bytes.subarray(0, into.length - first), first);
  }

  take(count: number): void {
    this.#change('taken', count);
  }

  close(): void {
    this.#change('closed', 1);
  }

  /** Blocks this thread until `isReady` returns true. `isReady` is called again after every change to the ring. */
  wait(isReady: () => boolean): void {
    for (;;) {
      const seen = this.#seen(isReady);
      if (seen === undefined) return;
      Atomics.wait(this.#words, words.changes, seen);
    }
  }

  async waitAsync(isReady: () => boolean): Promise<void> {
    for (;;) {
      const seen = this.#seen(isReady);
      if (seen === undefined) return;
      await Atomics.waitAsync(this.#words, words.changes, seen).value;
    }
  }

  /** Returns undefined if `isReady()` is true. Otherwise returns the change counter's value, for `Atomics.wait`. */
  #seen(isReady: () => boolean): number | undefined {
    const seen = Atomics.load(this.#words, words.changes);
    if (isReady()) return undefined;
    if (Atomics.load(this.#words, words.closed) !== 0) throw new ConnectionClosedError('the connection was closed');
    return seen;
  }

  #change(word: 'written' | 'taken' | 'closed', count: number): void {
    Atomics.add(this.#words, words[word], count);
    Atomics.add(this.#words, words.changes, 1);
    Atomics.notify(this.#words, words.changes);
  }
}
