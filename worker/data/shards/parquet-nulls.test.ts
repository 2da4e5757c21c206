import assert from 'node:assert/strict';
import { join } from 'node:path';
import { createScope, withScope } from '../scope.ts';
import { type ParquetDatasetOptions, parquetDataset } from './parquet-dataset.ts';

/** The second row has only `id`, the first of its `readings`, and `place.y`. */
type Row = Record<'id' | 'area' | 'label' | 'price' | 'half', number> & {
  readings: number[];
  note: string | null;
  sold: boolean;
  place: { x: number; y: number };
};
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

  const uses: Record<string, (row: Row) => number> = {
    sold: ({ sold }) => Number(sold),
    price: ({ price }) => price,
    half: ({ half }) => half,
    place: ({ place }) => place.x,
    'area or price': ({ area, price }) => area * price,
  };
  for (const [column, use] of Object.entries(uses))
    it(`are refused in ${column}`, async () => {
      await assert.rejects(
        secondOf((row) => [use(row)]),
        new RegExp(`column ${column} has a missing value`),
      );
    });

  it('pass once either line of the advice is followed', async () => {
    assert.deepEqual(await secondOf(({ area }) => [area], { missing: 'zero' }), [0]);
    assert.deepEqual(await secondOf(({ area, sold }) => [area ?? 50, Number(sold ?? true)]), [50, 1]);
    assert.deepEqual(await secondOf(({ area }) => [area, Number(area === null)]), [0, 1]);
  });

  it('do not matter in text, or in columns that map does not use', async () => {
    assert.deepEqual(await secondOf(({ id, note }) => [id, note ? 1 : 0]), [1, 0]);
    assert.deepEqual(await secondOf(({ place }) => [place.y]), [2]);
    assert.deepEqual(await secondOf((row) => [{ ...row }.id]), [1]);
  });
});
