import { isDeepStrictEqual } from 'node:util';
import type { SchemaTree } from 'hyparquet';
import type { MapFunction } from './sharded-dataset.ts';

type Row = Readonly<Record<string, unknown>>;

/** The columns that hold numbers or booleans, or lists or structs of them. */
export function numericColumnsOf({ children }: SchemaTree): string[] {
  const isNumeric = ({ element, children: fields }: SchemaTree): boolean => {
    if (fields.length > 0) return fields.every(isNumeric);
    const types = [element.type, element.converted_type, element.logical_type?.type];
    return types.some((type) => /^(BOOLEAN|INT32|INT64|FLOAT16|FLOAT|DOUBLE|DECIMAL)$/.test(type ?? ''));
  };
  return children.filter(isNumeric).map(({ element }) => element.name);
}

const isStruct = (value: unknown): value is Row => value?.constructor === Object;

function hasNull(value: unknown): boolean {
  if (Array.isArray(value)) return value.some(hasNull);
  return isStruct(value) ? Object.values(value).some(hasNull) : value === null;
}

function filled(value: unknown, filler: number): unknown {
  if (Array.isArray(value)) return value.map((each) => filled(each, filler));
  if (!isStruct(value)) return value ?? filler;
  return Object.fromEntries(Object.entries(value).map(([name, field]) => [name, filled(field, filler)]));
}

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
    const isSameWith = async (columns: readonly string[], filler: number) => {
      const cells = Object.fromEntries(columns.map((column) => [column, filled(row[column], filler)]));
      const other = await sampleOf({ ...row, ...cells }).catch(() => undefined);
      return isDeepStrictEqual(structuredClone(other), sample);
    };
    const suspects = readGaps.map((column) => [column]);
    // A product of two missing numbers stays 0 unless both are filled.
    if (readGaps.length > 1) suspects.push(readGaps);
    for (const columns of suspects) {
      if (!(await isSameWith(columns, 0)) || (await isSameWith(columns, 1))) continue;
      const problem = `column ${columns.join(' or ')} has a missing value, which map turns into 0`;
      throw new Error(
        `${problem}; if that is meant, pass missing: 'zero' to parquetDataset, or else handle null in map`,
      );
    }
    return await sampleOf(row);
  };
}
