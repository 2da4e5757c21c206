import { AsyncLocalStorage } from 'node:async_hooks';
import { generator } from '../engine/random.ts';

/*
 * Every rank, loader thread and attempt loads the program and opens its data again. A program may shuffle with
 * Math.random before it splits off validation data. Each rank would then get a different split, and validate on samples
 * that other ranks train on. To prevent this, Math.random is seeded while the program loads and opens its data.
 * Concurrent work, such as the augmentation of prefetched batches, still uses the unseeded Math.random.
 */

const storage = new AsyncLocalStorage<{ random: () => number }>();
const original = Math.random;
const dispatch = () => (storage.getStore()?.random ?? original)();

/**
 * The ids of the random streams. `data` and `validation.data` share a stream, so that both shuffle identically.
 * Synthetic validation data is the exception, and gets the stream `validation`.
 */
const streams = { module: -1, data: -2, probe: -3, secondProbe: -4, validation: -5 };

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

/**
 * Runs `body` with the unseeded Math.random. The program's `data` function is called several times, and every call must
 * draw the same seeded numbers. So use this function for work that only some calls do, such as loading a library.
 */
export function withoutSeed<T>(body: () => T): T {
  return storage.exit(body);
}
