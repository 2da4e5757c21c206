import assert from 'node:assert/strict';
import { mapLabels } from './class-labels.ts';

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
