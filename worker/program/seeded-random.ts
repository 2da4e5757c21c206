import { AsyncLocalStorage } from 'node:async_hooks';
import { generator } from '../engine/random.ts';

/*
 * Every rank, loader thread and attempt loads a program and opens its data again. A program that shuffles with
 * Math.random before it splits off validation data would get another split each time, and validate on samples that
 * others train on. So Math.random is seeded while that code runs. Concurrent work, such as the augmentation of
 * prefetched batches, keeps the original.
 */

const storage = new AsyncLocalStorage<{ random: () => number }>();
const original = Math.random;
const dispatch = () => (storage.getStore()?.random ?? original)();

/** `data` and `validation.data` share one random stream, so that the same shuffle in both gives the same order. */
const streams = { module: -1, data: -2, probe: -3, secondProbe: -4 };

/**
 * Runs `body` with a seeded Math.random, or with the original one if `seed` is undefined.
 * @returns its result, and whether it called Math.random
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
    // Restore the original generator, because timers and sockets that `body` has started still see this store.
    store.random = original;
  }
}

/**
 * Runs `body` with the original Math.random. Work that only some calls of `data` do, such as loading a library, must
 * not consume seeded numbers.
 */
export function withoutSeed<T>(body: () => T): T {
  return storage.exit(body);
}
