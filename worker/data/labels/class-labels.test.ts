import assert from 'node:assert/strict';
import { mapLabels } from './testing/map-labels.ts';

describe('mapLabels', () => {
  /** Maps the labels of several Parquet files, each of which has a row for every name in its list. */
  function mapFiles(classes: string[], ...lists: string[][]) {
    const found = [...new Set(lists.flat())];
    const written = { found, declared: found, lists };
    const common = { classes, areClassesGiven: true, written, name: 'training data', labelColumn: 'label' };
    return lists.map((list) => mapLabels({ ...common, isCut: false, source: { labels: list, classLists: [list] } }));
  }

  it('reads the lists of several files as indices, even if a file lacks a class', () => {
    assert.deepEqual(mapFiles(['a', 'b', 'c'], ['2', '0', '1'], ['2', '1']), [
      { classOf: [2, 0, 1], doubts: [] },
      { classOf: [2, 1], doubts: [] },
    ]);
  });

  it('gives a name that counts from 1 the same class in a file that lacks the last class', () => {
    const [all, fewer] = mapFiles(['a', 'b', 'c'], ['1', '2', '3'], ['1', '2']);
    assert.deepEqual(all!.classOf, [0, 1, 2]);
    assert.deepEqual(fewer!.classOf, [0, 1]);
    assert.match(fewer!.doubts.join(), /by their order/);
  });
});

describe('mapLabels for the classes 1, 2 and 3', () => {
  function map(found: string[], settings: Partial<Parameters<typeof mapLabels>[0]>) {
    const labels = { source: { labels: found, classLists: [] }, written: { found, declared: [], lists: [] } };
    const common = { classes: ['1', '2', '3'], areClassesGiven: false, labelColumn: 'label', isCut: false };
    return mapLabels({ ...common, ...labels, name: 'training data', ...settings });
  }
  const evaluation = { name: 'validation data', isTrained: false, trainsHead: false };

  it('says so if it reads labels as indices that could be names, until the user has chosen', () => {
    for (const job of [{}, evaluation, { areClassesGiven: true }]) {
      const { classOf, doubts } = map(['1', '2'], { ...job, numericLabels: 'indices' });
      assert.deepEqual(classOf, [1, 2]);
      assert.equal(doubts.length, 1);
      assert.match(doubts[0]!, /read as indices.* 1 means the class '2'; .*numericLabels: names/);
      for (const numericLabels of ['names', 'indices'] as const)
        assert.deepEqual(map(['1', '2'], { ...job, numericLabels, isReadingGiven: true }).doubts, []);
    }
    assert.deepEqual(map(['0', '1'], { ...evaluation, numericLabels: 'indices' }).doubts, []);
  });

  it('still warns of an assumed order if the user has set numericLabels for classes that are no numbers', () => {
    const { doubts } = map(['0', '1'], { classes: ['no', 'yes'], isReadingGiven: true });
    assert.match(doubts.join(), /those of the base model are assumed: 0 is 'no'/);
  });

  it('advises the other reading if all labels fit that one, and does not advise removing rows', () => {
    for (const [found, numericLabels, other] of [
      [['0', '1', '2'], 'names', 'indices'],
      [['1', '2', '3'], 'indices', 'names'],
    ] as const) {
      const refusal = new RegExp(`; if the labels are ${other}, set numericLabels: ${other}$`);
      assert.throws(() => map([...found], { ...evaluation, numericLabels }), refusal);
      assert.deepEqual(map([...found], { ...evaluation, numericLabels: other }).classOf, [0, 1, 2]);
    }
    assert.throws(() => map(['1', '7'], { ...evaluation, numericLabels: 'names' }), /remove the rows of other classes/);
  });
});
