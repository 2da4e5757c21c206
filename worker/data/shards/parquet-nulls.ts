import { override } from '../../engine/override.ts';
import type { Batch, BatchData } from '../../program/define.ts';
import type { MapFunction } from './sharded-dataset.ts';

type Cells = Record<string, unknown>;

/** Replaces null with undefined in place, also inside lists and structs. Returns whether a value is missing. */
function unsetNulls(cells: Cells, key: string | number): boolean {
  const value = (cells[key] ??= undefined);
  if (!Array.isArray(value) && value?.constructor !== Object) return value === undefined;
  let hasGap = false;
  for (const inner of Array.isArray(value) ? value.keys() : Object.keys(value))
    hasGap = unsetNulls(value as Cells, inner) || hasGap;
  return hasGap;
}

/** For each Int32Array of a watched `map`, whether it was given a missing value, if that is known. */
const hadGap = new WeakMap<object, boolean>();
const Integers = Int32Array;
const isGap = (value: unknown) => Number.isNaN(Number(value));

function integersOf(values: unknown[]): Int32Array {
  const integers = new Integers(values as number[]);
  hadGap.set(integers, values.some(isGap));
  return integers;
}

/** An assignment by index cannot be watched like these methods, because a proxy would not be a typed array. */
const watchedMethods: PropertyDescriptorMap = {
  fill: {
    value(this: Int32Array, value: number, start?: number, end?: number) {
      if (isGap(value)) hadGap.set(this, true);
      return Integers.prototype.fill.call(this, value, start, end);
    },
  },
  set: {
    value(this: Int32Array, values: ArrayLike<number>, offset?: number) {
      if (Array.isArray(values) && values.some(isGap)) hadGap.set(this, true);
      Integers.prototype.set.call(this, values, offset);
    },
  },
};

/** An Int32Array stores undefined and NaN as 0, so a gap shows only while the array is made or filled. */
const factories: Cells = {
  of: (...values: number[]) => integersOf(values),
  from: (...source: Parameters<typeof Array.from<unknown, number>>) => integersOf(Array.from(...source)),
};
const WatchedIntegers = new Proxy(Integers, {
  construct: (_, given) =>
    Array.isArray(given[0])
      ? integersOf(given[0])
      : Object.defineProperties(Reflect.construct(Integers, given), watchedMethods),
  get: (_, name) => (name === 'of' || name === 'from' ? factories[name] : Reflect.get(Integers, name)),
});
let watchedCalls = 0;
let watching: Disposable | undefined;

const arraysOf = (part: Batch['y']): BatchData[] => (ArrayBuffer.isView(part) ? [part] : Object.values(part ?? {}));
const hasGap = (array: BatchData) => hadGap.get(array) ?? (array instanceof Float32Array && array.includes(Number.NaN));
const mayBeGap = (target: BatchData) => target instanceof Integers && !hadGap.has(target) && target.includes(0);

/**
 * Wraps `map`, so that it gets undefined for a missing value, and throws if such a value reaches its sample.
 * @param warn called if that cannot be observed for a target, whose 0 may be a real class
 */
export function refusingGaps(map: MapFunction<Cells>, warn: (message: string) => void): MapFunction<Cells> {
  return async (row, random) => {
    const gaps = Object.keys(row).filter((column) => unsetNulls(row, column));
    if (gaps.length === 0) return await map(row, random);
    const read = new Set<string | symbol>();
    const watched = new Proxy(row, { get: (_, name) => read.add(name) && Reflect.get(row, name) });
    if (watchedCalls++ === 0) watching = override(globalThis, { Int32Array: WatchedIntegers });
    const sample = await Promise.try(map, watched, random).finally(() => {
      if (--watchedCalls === 0) watching?.[Symbol.dispose]();
    });
    const columns = gaps.filter((column) => read.has(column));
    if (columns.length === 0) return sample;
    const problem = `column ${columns.join(' or ')} has a missing value`;
    if ([sample?.x, sample?.y, sample?.sampleWeight].flatMap(arraysOf).some(hasGap))
      throw new Error(`${problem}; fill it in map with ??, as in row.${columns[0]} ?? 0, or pass missing: 'zero'`);
    if (arraysOf(sample?.y).some(mayBeGap))
      warn(
        `${problem} in a row whose y has 0, and y[i] = undefined stores 0 too; make y with Int32Array.of or Int32Array.from, so that a missing target is refused`,
      );
    return sample;
  };
}
