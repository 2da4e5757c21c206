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

/** For each Int32Array that a watched `map` has made from a list, whether the list had a missing value. */
const hadGap = new WeakMap<object, boolean>();
const Integers = Int32Array;

function integersOf(values: unknown[]): Int32Array {
  const integers = new Integers(values as number[]);
  hadGap.set(
    integers,
    values.some((value) => Number.isNaN(Number(value))),
  );
  return integers;
}

/** An Int32Array stores undefined and NaN as 0, so a gap shows only while the array is made. */
const factories: Cells = {
  of: (...values: number[]) => integersOf(values),
  from: (...source: Parameters<typeof Array.from<unknown, number>>) => integersOf(Array.from(...source)),
};
const WatchedIntegers = new Proxy(Integers, {
  construct: (_, given) => (Array.isArray(given[0]) ? integersOf(given[0]) : Reflect.construct(Integers, given)),
  get: (_, name) => (name === 'of' || name === 'from' ? factories[name] : Reflect.get(Integers, name)),
});
let watchedCalls = 0;
let watching: Disposable | undefined;

const arraysOf = (part: Batch['y']): BatchData[] => (ArrayBuffer.isView(part) ? [part] : Object.values(part ?? {}));
const hasGap = (array: BatchData) => hadGap.get(array) ?? (array instanceof Float32Array && array.includes(Number.NaN));
const mayBeGap = (target: BatchData) => target instanceof Integers && !hadGap.has(target) && target.includes(0);

/** Wraps `map`, so that it gets undefined for a missing value, and throws if such a value reaches its sample. */
export function refusingGaps(map: MapFunction<Cells>): MapFunction<Cells> {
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
      throw new Error(`${problem}, which may have become class 0; make y with Int32Array.of or Int32Array.from`);
    return sample;
  };
}
