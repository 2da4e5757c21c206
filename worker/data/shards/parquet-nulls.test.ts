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

const refusal = (column: string) => new RegExp(`row 1\\): column ${column} has a missing value; .*\\?\\?`);

describe('missing values in parquetDataset', () => {
  const uses: Record<string, (row: Row) => number[]> = {
    area: ({ area }) => [Math.floor(area / 10) + Math.random()],
    readings: ({ readings }) => readings,
    sold: ({ sold }) => [Number(sold)],
    price: ({ price }) => [price],
    half: ({ half }) => [half],
    place: ({ place }) => [place.x],
    'area or price': ({ area, price }) => [area * price],
  };
  for (const [column, use] of Object.entries(uses))
    it(`are refused in ${column}`, () => assert.rejects(secondOf(use), refusal(column)));

  const targets: Record<string, (label: number) => Int32Array> = {
    of: (label) => Int32Array.of(label),
    from: (label) => Int32Array.from([label], (value) => value - 1),
    new: (label) => new Int32Array([label]),
  };
  for (const [how, targetOf] of Object.entries(targets))
    it(`become class 0 only with ??, in an Int32Array made by ${how}`, async () => {
      const x = Float32Array.of(1);
      const later = async ({ label }: Row) => ({ x, y: targetOf(await Promise.resolve(label)) });
      await assert.rejects(
        secondOf(() => [], { map: later }),
        refusal('label'),
      );
      assert.deepEqual(await secondOf(() => [], { map: ({ label }) => ({ x, y: targetOf(label ?? 0) }) }), [1]);
      assert.equal(Int32Array, new Int32Array().constructor);
    });

  it('do not become class 0 by an assignment', async () => {
    const map = ({ label }: Row) => ({ x: Float32Array.of(1), y: new Int32Array(1).fill(label) });
    await assert.rejects(
      secondOf(() => [], { map }),
      /column label has a missing value, which may have become class 0/,
    );
  });

  it('are refused in a boolean target that Number converts, as the guide advises', async () => {
    const map = ({ sold }: Row) => ({ x: Float32Array.of(1), y: Int32Array.of(Number(sold)) });
    await assert.rejects(
      secondOf(() => [], { map }),
      refusal('sold'),
    );
  });

  it('pass once either line of the advice is followed, with one call of map', async () => {
    assert.deepEqual(await secondOf(({ area }) => [area, Number(area === null)], { missing: 'zero' }), [0, 1]);
    let calls = 0;
    assert.deepEqual(await secondOf(({ area, sold }) => [area ?? 0, Number(sold ?? true), ++calls]), [0, 1, 2]);
  });

  it('do not matter in text, or in columns that map does not use', async () => {
    assert.deepEqual(await secondOf(({ id, note }) => [id, note ? 1 : 0]), [1, 0]);
    assert.deepEqual(await secondOf(({ place }) => [place.y]), [2]);
    assert.deepEqual(await secondOf((row) => [{ ...row }.id]), [1]);
  });
});
