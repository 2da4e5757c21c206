import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import type { IndexedDataset } from '../program/define.ts';
import { randomSplit } from './random-split.ts';

const ids = (numSamples: number) => ({ numSamples, x: Int32Array.from({ length: numSamples }, (_, id) => id) });
const idsOf = ({ numSamples, getItem }: IndexedDataset) =>
  Array.fromAsync(
    { length: numSamples },
    async (_, index) => ((await getItem(index, Math.random)).x as Int32Array)[0]!,
  );

describe('randomSplit', () => {
  it('puts every sample in exactly one subset, the same one each time', async () => {
    const lengths = fc.array(fc.integer({ min: 1, max: 20 }), { minLength: 1, maxLength: 4 });
    await fc.assert(
      fc.asyncProperty(lengths, fc.nat(), async (counts, seed) => {
        const dataset = ids(counts.reduce((sum, count) => sum + count));
        const split = () => Promise.all(randomSplit(dataset, counts, seed).map(idsOf));
        const subsets = await split();
        assert.deepEqual(
          subsets.map(({ length }) => length),
          counts,
        );
        assert.deepEqual(
          subsets.flat().sort((a, b) => a - b),
          [...dataset.x],
        );
        assert.deepEqual(await split(), subsets);
      }),
    );
  });

  it('rounds fractions like PyTorch, shuffles by the seed, and keeps the classes', async () => {
    const dataset = { numSamples: 31, getItem: (id: number) => ({ x: Int32Array.of(id) }), classes: ['a'] };
    const subsets = randomSplit(dataset, [0.3, 0.3, 0.4]);
    assert.deepEqual(
      subsets.map(({ numSamples }) => numSamples),
      [10, 9, 12],
    );
    assert.deepEqual(subsets[2].classes, ['a']);
    assert.notDeepEqual(await idsOf(subsets[0]), await idsOf(randomSplit(dataset, [0.3, 0.3, 0.4], 1)[0]));
  });

  it('rejects lengths that lose samples or leave a subset empty', () => {
    for (const lengths of [[4, 4], [0.5, 0.4], [0.99, 0.01], [1.5, -0.5], []])
      assert.throws(() => randomSplit(ids(10), lengths), /cannot split 10 samples/);
  });
});
