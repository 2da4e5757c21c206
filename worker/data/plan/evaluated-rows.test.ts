import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { splitHashOf } from '../content-split.ts';
import { contentDigestOf, planEvaluatedRows, withTrainedData } from './evaluated-rows.ts';

describe('the rows of an evaluation', () => {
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

  const record = { trainedData: { split: 0.08, whole: 0 }, lowestTrainedHash: 0 };

  it('are all rows of new data, and the held-out rows of data that the model has trained on', () => {
    assert.deepEqual(planEvaluatedRows({}, ['new'], record), { uses: ['all'], size: 0 });
    assert.deepEqual(planEvaluatedRows({}, ['new'], {}), { uses: ['all'], size: 0 });
    assert.deepEqual(planEvaluatedRows({}, ['new', 'split'], record), {
      uses: ['all', 'heldOut'],
      size: 0.08,
      note: 'the model has trained on source 2, so only its held-out rows are scored',
    });
  });

  it('follow a stated split, or validationData', () => {
    assert.deepEqual(planEvaluatedRows({ validationSplit: 5 }, ['new'], record), {
      uses: ['heldOut'],
      size: 5,
      note: 'only the rows that a validationSplit of 5 holds out are scored',
    });
    assert.deepEqual(planEvaluatedRows({ validationData: 'v' }, ['new', 'whole'], record).uses, ['unused', 'trained']);
  });

  it('come with a warning if they were trained on, or may have been', () => {
    assert.match(planEvaluatedRows({}, ['whole'], record).warning!, /trained on all rows of this data/);
    assert.match(planEvaluatedRows({}, ['any'], { lowestTrainedHash: 0.1 }).warning!, /does not record its data/);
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
