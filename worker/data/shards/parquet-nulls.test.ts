import assert from 'node:assert/strict';
import { join } from 'node:path';
import type { FeedSpec } from '../batch.ts';
import { DataThread } from '../data-thread.ts';
import { createScope, withScope } from '../scope.ts';
import { DataServer } from '../testing/data-server.ts';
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
  warn: (message: string) => void = assert.fail,
) {
  const map = (row: Row, random: () => number) => ({ x: Float32Array.from(x(row, random)), y: Int32Array.of(row.id) });
  const { getItem } = await withScope(createScope(0, warn), () => parquetDataset<Row>(file, { map, ...more }));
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
      refusal('label'),
    );
  });

  it('do not become class 0 by set', async () => {
    const map = ({ label }: Row) => {
      const y = new Int32Array(2).fill(-100);
      y.set([label]);
      return { x: Float32Array.of(1), y };
    };
    await assert.rejects(
      secondOf(() => [], { map }),
      refusal('label'),
    );
  });

  it('cost no row whose target is assigned by index, but cause a warning if that target has 0', async () => {
    const warnings: string[] = [];
    const assigning = (labelOf: (row: Row) => number) => {
      const map = (row: Row) => {
        const y = new Int32Array(1);
        y[0] = labelOf(row);
        return { x: Float32Array.of(row.area ?? 7), y };
      };
      return secondOf(
        () => [],
        { map },
        (message) => warnings.push(message),
      );
    };
    assert.deepEqual([await assigning(({ id }) => id), warnings], [[7], []]);
    assert.deepEqual(await assigning(({ id }) => id - 1), [7]);
    assert.deepEqual(await assigning(({ label }) => label), [7]);
    assert.equal(warnings.length, 2);
    assert.match(warnings[1]!, /column area or label has a missing value.*make y with Int32Array.of or/);
    const advised = (row: Row) => ({ x: Float32Array.of(row.area ?? 7), y: Int32Array.of(row.id - 1) });
    assert.deepEqual(await secondOf(() => [], { map: advised }), [7]);
  });

  it('cause that warning once, also if only loader threads see the row @integration', async () => {
    await using resources = new AsyncDisposableStack();
    const server = resources.adopt(await DataServer.start(), (started) => started.close());
    server.write(
      'program.ts',
      `import { threadName } from 'node:worker_threads';
      import { parquetDataset } from 'hayate';
      function map(row) {
        const y = new Int32Array(1);
        y[0] = threadName === 'loader' ? row.label : 1;
        return { x: Float32Array.of(1), y };
      }
      const data = () => parquetDataset(${JSON.stringify(file)}, { map });
      export default { model() {}, loss: 'mse', optimizer() {}, data };`,
    );
    const context = { rank: 0, worldSize: 1, batchSize: 2, seed: 1, startStep: 0, startSample: 0 };
    const request = { program: { module: 'program.ts' }, directory: server.directory, rawParameters: {}, context };
    const warnings: string[] = [];
    const warn = (message: string) => warnings.push(message);
    process.env['HAYATE_LOADER_THREADS'] = '1';
    const opening = DataThread.open(request, { openMs: 60_000, batchMs: 60_000, slowMs: 60_000, warn });
    delete process.env['HAYATE_LOADER_THREADS'];
    const data = resources.adopt(await opening, (thread) => thread.close());
    const specs = (['x', 'y'] as const).map(
      (part): FeedSpec => ({ part, name: part, shape: [2, 1], dtype: 'float32', classes: undefined }),
    );
    let batchesWithGap = 0;
    for await (const { feeds } of data.training(specs, { ...context, steps: 1e6 }))
      if (feeds[1]!.includes(0) && ++batchesWithGap === 50) break;
    // Warnings arrive as messages, so wait for the answer to a later message.
    await data.ask('overlap', specs);
    assert.equal(warnings.length, 1);
    assert.match(warnings[0]!, /^column label has a missing value in a row whose y has 0/);
  });

  it('are refused in a boolean target that Number converts, whereas a condition takes them for false', async () => {
    const withTarget = (labelOf: (row: Row) => number) =>
      secondOf(() => [], { map: (row) => ({ x: Float32Array.of(1), y: Int32Array.of(labelOf(row)) }) });
    await assert.rejects(
      withTarget(({ sold }) => Number(sold)),
      refusal('sold'),
    );
    assert.deepEqual(await withTarget(({ sold }) => (sold ? 1 : 0)), [1]);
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
