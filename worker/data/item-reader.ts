import { promiseHooks } from 'node:v8';
import type { Batch } from '../program/define.ts';

/*
 * A `getItem` may refill and return one buffer, as it may in PyTorch. So each sample is consumed as soon as it is
 * returned. That is not enough if `getItem` is async, because the next call may refill the buffer before this one has
 * returned. Calls therefore take turns once an array that all results share has changed.
 */

type GetItem = () => Batch | PromiseLike<Batch>;

const readers = new WeakMap<object, ItemReader>();
/** The calls that may fill each buffer. The subsets of a dataset have their own readers, but share its buffer. */
const lastFills = new WeakMap<ArrayBufferLike, Promise<unknown>>();
const ignore = () => {};
const bytesOf = ({ buffer, byteOffset, byteLength }: ArrayBufferView) => Buffer.from(buffer, byteOffset, byteLength);

/** Returns the one reader of a dataset on this thread. */
export function readerOf(dataset: object): ItemReader {
  const reader = readers.get(dataset) ?? new ItemReader();
  readers.set(dataset, reader);
  return reader;
}

export class ItemReader {
  /** Whether `getItem` has returned a promise. */
  isAsync = false;
  /** The arrays that all results so far have had, with their first contents. */
  #shared: { bytes: Buffer; first: Buffer }[] = [];
  #results = 0;
  #isRefilled = false;
  #turn: Promise<unknown> = Promise.resolve();
  #watchedCalls = 0;
  #stopWatching = ignore;

  /** Calls `getItem`, and passes its result to `consume`, which must copy what it keeps. */
  read<T>(getItem: GetItem, consume: (item: Batch) => T): Promise<T> {
    if (this.#isConcurrent()) return this.#readConcurrently(getItem, consume);
    const { promise, resolve } = Promise.withResolvers<T>();
    this.#turn = this.#turn.then(() => {
      if (this.#isConcurrent()) return resolve(this.#readConcurrently(getItem, consume));
      const result = this.#earlierFills().then(() => this.#call(getItem, consume));
      resolve(result);
      return this.#noteFill(result);
    });
    return promise;
  }

  async #call<T>(getItem: GetItem, consume: (item: Batch) => T): Promise<T> {
    const returned = getItem();
    this.#checkShared();
    this.isAsync ||= isThenable(returned);
    const item = isThenable(returned) ? await returned : returned;
    this.#checkShared();
    if (this.#results++ === 0 || this.#shared.length > 0) this.#noteArraysOf(item);
    return consume(item);
  }

  /** Loads the sample again if a shared array changes meanwhile, because another call may have overwritten it. */
  async #readConcurrently<T>(getItem: GetItem, consume: (item: Batch) => T): Promise<T> {
    if (this.#shared.length === 0 || !this.isAsync) return await this.#call(getItem, consume);
    // One call may change the array and the next may change it back, so look whenever a call may have continued.
    if (this.#watchedCalls++ === 0) this.#stopWatching = promiseHooks.onAfter(() => this.#checkShared()) as () => void;
    const call = this.#call(getItem, (item) => (this.#isRefilled ? undefined : { value: consume(item) }));
    void this.#noteFill(call);
    const result = await call.finally(() => {
      if (--this.#watchedCalls === 0) this.#stopWatching();
    });
    return result === undefined ? await this.read(getItem, consume) : result.value;
  }

  /** It takes two results to know which arrays they share. */
  #isConcurrent(): boolean {
    return this.#results >= 2 && !(this.#isRefilled && this.#shared.length > 0);
  }

  #checkShared(): void {
    this.#isRefilled ||= this.#shared.some(({ bytes, first }) => !bytes.equals(first));
  }

  #earlierFills(): Promise<unknown> {
    return Promise.all(this.#shared.map(({ bytes }) => lastFills.get(bytes.buffer) ?? Promise.resolve()));
  }

  #noteFill(call: Promise<unknown>): Promise<void> {
    const ended = Promise.allSettled([this.#earlierFills(), call]).then(ignore);
    for (const { bytes } of this.#shared) lastFills.set(bytes.buffer, ended);
    return ended;
  }

  #noteArraysOf(item: Batch | undefined): void {
    const parts: unknown[] = Object.values(item ?? {});
    const arrays = parts
      .flatMap((part): unknown[] => (ArrayBuffer.isView(part) ? [part] : Object.values(part ?? {})))
      .filter((array) => ArrayBuffer.isView(array));
    if (this.#results === 1) this.#shared = arrays.map(bytesOf).map((bytes) => ({ bytes, first: Buffer.from(bytes) }));
    this.#shared = this.#shared.filter(({ bytes }) =>
      arrays.some(({ buffer, byteOffset }) => buffer === bytes.buffer && byteOffset === bytes.byteOffset),
    );
  }
}

function isThenable(value: Batch | PromiseLike<Batch>): value is PromiseLike<Batch> {
  return typeof (value as Partial<PromiseLike<Batch>> | undefined)?.then === 'function';
}
