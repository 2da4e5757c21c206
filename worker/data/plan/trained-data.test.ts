import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { splitHashOf } from '../content-split.ts';
import { contentDigestOf, withTrainedData } from './trained-data.ts';

describe('the sources that a model has trained on', () => {
  const digestOf = (rows: readonly string[]) => contentDigestOf(Float64Array.from(rows, splitHashOf));

  it('are recognized in any order, but not after a row was added', () => {
    fc.assert(
      fc.property(fc.array(fc.string()), fc.string(), (rows, added) => {
        assert.equal(digestOf(rows.toSorted()), digestOf(rows));
        assert.notEqual(digestOf([...rows, added]), digestOf(rows));
      }),
    );
    assert.notEqual(digestOf(['a', 'b']), digestOf(['a', 'c']));
  });

  it('are held out only if no stage has trained on them', () => {
    assert.deepEqual(withTrainedData({ a: 0.05, b: 0.2, c: 0.3 }, ['a', 'b', 'd'], 0.1), {
      a: 0.05,
      b: 0.1,
      c: 0.3,
      d: 0.1,
    });
  });
});
