import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { generator } from '../../engine/random.ts';
import { chooseMaxDocuments, chooseSequenceLength, planPacking } from './packing.ts';

function indexOf(lengths: readonly number[]) {
  let end = 0;
  return {
    ends: Float64Array.from(lengths, (length) => (end += length)),
    firstLabels: Uint32Array.from(lengths, (length) => Number(length > 1)),
  };
}

const plan = (lengths: readonly number[], sequenceLength: number, splitsRows: boolean, maxDocuments?: number) =>
  planPacking(indexOf(lengths), { sequenceLength, maxDocuments, splits: () => splitsRows, includes: () => true });

/** Quadratic first-fit decreasing, which gives the same bins as filling one at a time. */
function referenceBins(items: readonly number[], capacity: number): number[] {
  const bins: number[] = [];
  for (const item of items.toSorted((a, b) => b - a)) {
    const first = bins.findIndex((used) => used + item <= capacity);
    if (first < 0) bins.push(item);
    else bins[first]! += item;
  }
  return bins.sort((a, b) => a - b);
}

describe('planPacking', () => {
  it('predicts each token once, counts every row, and fills samples like first-fit decreasing or up to a limit', () => {
    const limits = fc.option(fc.integer({ min: 1, max: 6 }), { nil: undefined, freq: 2 });
    const inputs = fc.tuple(fc.array(fc.nat(40), { maxLength: 60 }), fc.integer({ min: 1, max: 24 }), fc.boolean());
    fc.assert(
      fc.property(inputs, limits, ([rows, capacity, splitsRows], limit) => {
        const { starts, lengths, sampleEnds, kept, cut, dropped } = plan(rows, capacity, splitsRows, limit);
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
        assert.ok(used.every((positions) => positions <= capacity));
        if (limit !== undefined) assert.ok(sampleEnds.every((last, at) => last - (sampleEnds[at - 1] ?? 0) <= limit));
        else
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

  it('lengthens the samples of rows that are all about as long, unless few would remain', () => {
    const random = generator(0);
    const rows = Array.from({ length: 1000 }, () => 70 + Math.floor(58 * random()));
    const request = { sequenceLength: 128, splits: () => false, includes: () => true };
    const paddingAt = (length: number) => {
      const { positions, sampleEnds } = plan(rows, length, false);
      return 1 - positions / (length * sampleEnds.length);
    };
    assert.ok(paddingAt(128) > 0.2);
    const padding = paddingAt(chooseSequenceLength(indexOf(rows), request, 4096));
    assert.ok(padding < 0.06, `${padding}`);
    assert.equal(chooseSequenceLength(indexOf(rows), request, 200), 200);
    assert.equal(chooseSequenceLength(indexOf(rows.slice(0, 150)), request, 4096), 128);
  });

  it('pads less than 3 % with few documents per sample, for rows of 50 to 2,000 tokens with a long tail', () => {
    const random = generator(0);
    const rows = Array.from({ length: 1000 }, () => Math.round(50 * 40 ** random()));
    const limitFor = (sequenceLength: number) =>
      chooseMaxDocuments(indexOf(rows), { sequenceLength, splits: () => false, includes: () => true });
    assert.ok(limitFor(2048)! <= 6, `${limitFor(2048)}`);
    const { positions, sampleEnds } = plan(rows, 2048, false, limitFor(2048));
    assert.ok(positions / (2048 * sampleEnds.length) > 0.97);
    assert.equal(limitFor(16_384), undefined);
  });
});
