import { AsyncLocalStorage } from 'node:async_hooks';
import { generator } from './random.ts';

/*
 * Every rank, loader thread and attempt loads the program and opens its data again. A program may shuffle with
 * Math.random before it splits off validation data. Each rank would then get a different split, and validate on samples
 * that other ranks train on. To prevent this, Math.random is seeded while the program loads and opens its data, and
 * while it yields a stream that every rank reads whole. Concurrent work, such as `getItem`, still uses the unseeded
 * Math.random.
 */

interface Store {
  random: () => number;
  /** Set while a stream is read. Returns a store whose numbers do not depend on when this one draws its own. */
  fork?: () => Store;
}

const storage = new AsyncLocalStorage<Store>();
const original = Math.random;
const dispatch = () => (storage.getStore()?.random ?? original)();

/**
 * The ids of the random streams. `data` and `validation.data` share a stream, so that both shuffle identically.
 * Synthetic validation data is the exception, and gets the stream `validation`.
 */
const streams = { module: -1, data: -2, probe: -3, secondProbe: -4, validation: -5, epoch: -6, validationReads: -7 };

/**
 * Runs `body` with a seeded Math.random. If `seed` is undefined, Math.random stays unseeded.
 * @returns the result of `body`, and whether `body` called Math.random
 */
export async function withMathRandom<T>(
  seed: number | undefined,
  stream: keyof typeof streams,
  body: () => T | Promise<T>,
): Promise<{ value: T; isRandom: boolean }> {
  if (Math.random === original) Math.random = dispatch;
  const source = seed === undefined ? original : generator(seed, streams[stream]);
  let isRandom = false;
  const store = {
    random: () => {
      isRandom = true;
      return source();
    },
  };
  try {
    const value = await storage.run(store, body);
    return { value, isRandom };
  } finally {
    // Timers and sockets that `body` started still use `store`. Switch them back to the unseeded generator.
    store.random = original;
  }
}

function storeOf(...seeds: readonly number[]): Store {
  let forks = 0;
  return { random: generator(...seeds), fork: () => storeOf(...seeds, forks++) };
}

/**
 * Yields `elements` with a seeded Math.random, so that all ranks get them in one order. The seed also holds for work
 * that a read leaves running, such as prefetching. The code that takes the elements does not share it.
 */
export async function* seededReads<T>(
  elements: AsyncGenerator<T, void, undefined>,
  seed: number,
  stream: 'epoch' | 'validationReads',
  epoch = 0,
): AsyncGenerator<T, void, undefined> {
  if (Math.random === original) Math.random = dispatch;
  const store = storeOf(seed, streams[stream], epoch);
  try {
    for (;;) {
      const next = await storage.run(store, () => elements.next());
      if (next.done === true) return;
      yield next.value;
    }
  } finally {
    await elements.return();
  }
}

/**
 * Within {@link seededReads}, gives one stage of a pipeline random numbers of its own. Prefetching lets the stages run
 * in an order that depends on each rank's timing, so numbers from one generator would reach other stages on each rank.
 */
export async function withOwnNumbers<Stage extends { next: () => unknown }>(
  open: () => Promise<Stage>,
): Promise<Stage> {
  const store = storage.getStore()?.fork?.();
  if (store === undefined) return await open();
  const stage = await storage.run(store, open);
  const next = stage.next.bind(stage);
  return Object.assign(stage, { next: () => storage.run(store, next) });
}

/**
 * Runs `body` with the unseeded Math.random. The program's `data` function is called several times, and every call must
 * draw the same seeded numbers. So use this function for work that only some calls do, such as loading a library.
 */
export function withoutSeed<T>(body: () => T): T {
  return storage.exit(body);
}
