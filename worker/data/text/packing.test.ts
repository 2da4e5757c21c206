import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { generator } from '../../engine/random.ts';
import { planPacking } from './packing.ts';

function plan(lengths: readonly number[], sequenceLength: number, splitsRows: boolean) {
  let end = 0;
  const rows = {
    ends: Float64Array.from(lengths, (length) => (end += length)),
    firstLabels: Uint32Array.from(lengths, (length) => Number(length > 1)),
  };
  return planPacking(rows, { sequenceLength, isPacked: true, splitsRows, includes: () => true });
}

/** Quadratic best-fit decreasing. */
function referenceBins(items: readonly number[], capacity: number): number[] {
  const bins: number[] = [];
  for (const item of items.toSorted((a, b) => b - a)) {
    const best = bins.indexOf(Math.max(...bins.filter((used) => used + item <= capacity)));
    if (best < 0) bins.push(item);
    else bins[best]! += item;
  }
  return bins.sort((a, b) => a - b);
}

describe('planPacking', () => {
  it('predicts each token once, counts every row, and fills samples like best-fit decreasing', () => {
    const inputs = fc.tuple(fc.array(fc.nat(40), { maxLength: 60 }), fc.integer({ min: 1, max: 24 }), fc.boolean());
    fc.assert(
      fc.property(inputs, ([rows, capacity, splitsRows]) => {
        const { starts, lengths, sampleEnds, kept, cut, dropped } = plan(rows, capacity, splitsRows);
        const after = (start: number, count: number) => Array.from({ length: count }, (_, at) => start + 1 + at);
        let end = 0;
        const expected = rows.flatMap((length) =>
          after((end += length) - length, splitsRows ? length - 1 : Math.min(capacity, length - 1)),
        );
        const predicted = [...starts].flatMap((start, at) => after(start, lengths[at]!));
        assert.deepEqual(
          predicted.sort((a, b) => a - b),
          expected,
        );
        const used = Array.from(sampleEnds, (last, at) =>
          lengths.subarray(sampleEnds[at - 1] ?? 0, last).reduce((a, b) => a + b),
        );
        assert.deepEqual(
          used.sort((a, b) => a - b),
          referenceBins([...lengths], capacity),
        );
        const tooLong = splitsRows ? 0 : rows.filter((length) => length > capacity + 1).length;
        const tooShort = rows.filter((length) => length < 2).length;
        assert.deepEqual([kept, cut, dropped], [rows.length - tooLong - tooShort, tooLong, tooShort]);
      }),
    );
  });

  it('pads less than 3 % for rows of 50 to 2,000 tokens with a long tail', () => {
    const random = generator(0);
    const { positions, sampleEnds } = plan(
      Array.from({ length: 1000 }, () => Math.round(50 * 40 ** random())),
      2048,
      false,
    );
    assert.ok(positions / (2048 * sampleEnds.length) > 0.97);
  });
});
