import assert from 'node:assert/strict';
import { join } from 'node:path';
import { createScope, withScope } from '../scope.ts';
import { type ParquetDatasetOptions, parquetDataset } from './parquet-dataset.ts';

/** The second row lacks `area`, `label` and `note`, and the second of its `readings`. */
type Row = { id: number; area: number; label: number; readings: number[]; note: string | null };
const file = join(import.meta.dirname, '../testing/fixtures/nulls.parquet');

async function secondOf(
  x: (row: Row, random: () => number) => number[],
  more: Partial<ParquetDatasetOptions<Row>> = {},
) {
  const map = (row: Row, random: () => number) => ({ x: Float32Array.from(x(row, random)), y: Int32Array.of(row.id) });
  const { getItem } = await withScope(createScope(), () => parquetDataset<Row>(file, { map, ...more }));
  await getItem(0, Math.random);
  return [...((await getItem(1, Math.random)).x as Float32Array)];
}

describe('missing numbers in parquetDataset', () => {
  it('are refused if map takes them for 0', async () => {
    const refusal = (column: string) => new RegExp(`row 1\\): column ${column} has a missing value.*missing: 'zero'`);
    await assert.rejects(
      secondOf(({ area }) => [(area - 50) / 10]),
      refusal('area'),
    );
    await assert.rejects(
      secondOf(({ area }, random) => [area + random()]),
      refusal('area'),
    );
    await assert.rejects(
      secondOf(({ readings }) => readings),
      refusal('readings'),
    );
    const map = ({ label }: Row) => ({ x: Float32Array.of(1), y: Int32Array.of(label) });
    await assert.rejects(
      secondOf(() => [], { map }),
      refusal('label'),
    );
  });

  it('pass once either line of the advice is followed', async () => {
    assert.deepEqual(await secondOf(({ area }) => [area], { missing: 'zero' }), [0]);
    assert.deepEqual(await secondOf(({ area }) => [area ?? 50]), [50]);
    assert.deepEqual(await secondOf(({ area }) => [area, Number(area === null)]), [0, 1]);
  });

  it('do not matter in text, or in columns that map does not use', async () => {
    assert.deepEqual(await secondOf(({ id, note }) => [id, note ? 1 : 0]), [1, 0]);
    assert.deepEqual(await secondOf((row) => [{ ...row }.id]), [1]);
  });
});
