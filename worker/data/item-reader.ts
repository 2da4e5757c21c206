import type { Batch } from '../program/define.ts';

/*
 * A `getItem` may refill and return one buffer, as it may in PyTorch. So each sample is consumed as soon as it is
 * returned. That is not enough if `getItem` is async, because the next call may refill the buffer before this one has
 * returned. Calls therefore take turns until their results have shown that they share no array.
 */

const readers = new WeakMap<object, ItemReader>();
/** The last call that may fill each buffer. The subsets of a dataset have their own readers, but share its buffer. */
const lastFills = new WeakMap<ArrayBufferLike, Promise<unknown>>();
const ignore = () => {};

/** Returns the one reader of a dataset on this thread. */
export function readerOf(dataset: object): ItemReader {
  const reader = readers.get(dataset) ?? new ItemReader();
  readers.set(dataset, reader);
  return reader;
}

export class ItemReader {
  /** Whether `getItem` has returned a promise. */
  isAsync = false;
  /** The arrays that all results so far have had. Undefined before the first result. */
  #reused: ArrayBufferView[] | undefined;
  #turn: Promise<unknown> = Promise.resolve();

  /** Calls `getItem`, and passes its result to `consume`, which must copy what it keeps. */
  read<T>(getItem: () => Batch | PromiseLike<Batch>, consume: (item: Batch) => T): Promise<T> {
    const call = async (): Promise<T> => {
      const returned = getItem();
      this.isAsync ||= isThenable(returned);
      const item = isThenable(returned) ? await returned : returned;
      if (!this.#isConcurrent()) this.#noteArraysOf(item);
      return consume(item);
    };
    if (this.#isConcurrent()) return call();
    const { promise, resolve } = Promise.withResolvers<T>();
    this.#turn = this.#turn.then(() => {
      if (this.#isConcurrent()) return resolve(call());
      const buffer = this.#reused?.[0]?.buffer;
      const earlier = buffer && lastFills.get(buffer);
      const result = earlier === undefined ? call() : earlier.then(call);
      resolve(result);
      const ended = result.then(ignore, ignore);
      if (buffer !== undefined) lastFills.set(buffer, ended);
      return ended;
    });
    return promise;
  }

  #isConcurrent(): boolean {
    return this.#reused?.length === 0;
  }

  #noteArraysOf(item: Batch | undefined): void {
    const parts: unknown[] = Object.values(item ?? {});
    const arrays = parts
      .flatMap((part): unknown[] => (ArrayBuffer.isView(part) ? [part] : Object.values(part ?? {})))
      .filter((array) => ArrayBuffer.isView(array));
    const isReturnedAgain = (earlier: ArrayBufferView) =>
      arrays.some(({ buffer, byteOffset }) => buffer === earlier.buffer && byteOffset === earlier.byteOffset);
    this.#reused = this.#reused?.filter(isReturnedAgain) ?? arrays;
  }
}

function isThenable(value: Batch | PromiseLike<Batch>): value is PromiseLike<Batch> {
  return typeof (value as Partial<PromiseLike<Batch>> | undefined)?.then === 'function';
}
