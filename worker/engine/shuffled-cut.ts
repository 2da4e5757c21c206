import { AsyncLocalStorage } from 'node:async_hooks';

/** Says that a `tf.data` dataset is a part of a shuffled one, which `take` or `skip` has cut off. */
export interface ShuffledCut {
  by: 'take' | 'skip';
  /** Identifies the shuffles before the cut. Undefined if one of them gives another order in each iteration. */
  fixedOrder: string | undefined;
}

/** What the methods that derived a dataset have done to the order of its elements. */
export interface Lineage {
  shuffled?: Pick<ShuffledCut, 'fixedOrder'>;
  cut?: ShuffledCut;
  /** Whether the elements come from `tf.data.generator`, which may not yield them a second time. */
  isGenerated?: boolean;
}

/** Filled by data-tf.ts. This module is separate, so that a reader of the map need not load TensorFlow.js. */
export const lineages = new WeakMap<object, Lineage>();

/** Set while a check reads a dataset. Such a read does not change the order of later epochs. */
export const inspection = new AsyncLocalStorage<true>();

/** Returns the lineage of the result of the dataset method `method`, called with `args`. */
export function derivedLineage(earlier: Lineage, method: string, args: readonly unknown[]): Lineage {
  const { shuffled, cut } = earlier;
  if (method === 'shuffle') {
    const [bufferSize, seed, reshuffles] = args;
    const isFixed = reshuffles === false && (shuffled === undefined || shuffled.fixedOrder !== undefined);
    const fixedOrder = isFixed ? JSON.stringify([shuffled?.fixedOrder, bufferSize, seed]) : undefined;
    return { ...earlier, shuffled: { fixedOrder } };
  }
  if (shuffled === undefined || (method !== 'take' && method !== 'skip')) return earlier;
  // A later `take` only shortens the part that `skip` has cut off.
  if (cut?.by === 'skip' || (cut !== undefined && method === 'take')) return earlier;
  return { ...earlier, cut: { by: method, ...shuffled } };
}
