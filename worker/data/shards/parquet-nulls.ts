import { isDeepStrictEqual } from 'node:util';
import type { SchemaTree } from 'hyparquet';
import type { MapFunction } from './sharded-dataset.ts';

type Row = Readonly<Record<string, unknown>>;

/** The columns that hold numbers, or lists of numbers. */
export function numericColumnsOf({ children }: SchemaTree): string[] {
  const isNumeric = ({ element, children: [only, ...others] }: SchemaTree): boolean => {
    if (only === undefined) return /^(INT32|INT64|FLOAT|DOUBLE)$/.test(element.type ?? '');
    return others.length === 0 && isNumeric(only);
  };
  return children.filter(isNumeric).map(({ element }) => element.name);
}

const hasNull = (value: unknown): boolean => value === null || (Array.isArray(value) && value.some(hasNull));

const filled = (value: unknown, filler: number): unknown =>
  Array.isArray(value) ? value.map((each) => filled(each, filler)) : (value ?? filler);

/**
 * Wraps `map`, so that it throws for a row in which it takes a missing number for 0. JavaScript does that in arithmetic
 * and in typed arrays, without an error. A `map` that ignores the column, or handles null otherwise, is not affected.
 */
export function refusingNullAsZero(map: MapFunction<Row>, numericColumns: readonly string[]): MapFunction<Row> {
  return async (row, random) => {
    const gaps = numericColumns.filter((column) => hasNull(row[column]));
    if (gaps.length === 0) return await map(row, random);
    const drawn: number[] = [];
    const read = new Set<string | symbol>();
    const sampleOf = async (cells: Row) => {
      let draws = 0;
      const watched = new Proxy(structuredClone(cells), {
        get: (copy, name) => read.add(name) && Reflect.get(copy, name),
      });
      return await map(watched, () => (drawn[draws++] ??= random()));
    };
    const first = await sampleOf(row);
    const readGaps = gaps.filter((name) => read.has(name));
    if (readGaps.length === 0) return first;
    // `map` may refill one buffer, so each result is copied before the next call.
    const sample = structuredClone(first);
    const isSameWith = async (column: string, filler: number) => {
      const other = await sampleOf({ ...row, [column]: filled(row[column], filler) }).catch(() => undefined);
      return isDeepStrictEqual(structuredClone(other), sample);
    };
    for (const column of readGaps) {
      if (!(await isSameWith(column, 0)) || (await isSameWith(column, 1))) continue;
      const problem = `column ${column} has a missing value, which map turns into 0`;
      throw new Error(
        `${problem}; if that is meant, pass missing: 'zero' to parquetDataset, or else handle null in map`,
      );
    }
    return await sampleOf(row);
  };
}
