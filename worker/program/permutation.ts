import { generator } from '../engine/random.ts';

/** A seeded Fisher-Yates shuffle of 0 … length − 1. */
export function permutation(length: number, ...seeds: readonly number[]): Uint32Array<ArrayBuffer> {
  const order = Uint32Array.from({ length }, (_, index) => index);
  const random = generator(...seeds);
  for (let last = length - 1; last > 0; last--) {
    const other = Math.floor(random() * (last + 1));
    [order[last], order[other]] = [order[other] as number, order[last] as number];
  }
  return order;
}
