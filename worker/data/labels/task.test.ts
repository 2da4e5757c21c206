import assert from 'node:assert/strict';
import { mapLabels } from './class-labels.ts';
import { evaluatedClasses, planTask, type Task } from './task.ts';

describe('the classes of a model that is evaluated', () => {
  const classesFor = (known: string[], ...found: string[]) =>
    evaluatedClasses(known, { found, declared: [] }, 'column label');

  it("are the model's, if the labels are some of their names or indices", () => {
    assert.deepEqual(classesFor(['1', '2', '3'], '2'), ['1', '2', '3']);
    assert.deepEqual(classesFor(['no', 'yes'], '1', '-1'), ['no', 'yes']);
  });

  it('are not shifted by a label 0', () => {
    assert.throws(() => classesFor(['1', '2', '3'], '0', '1', '2'), /has \[ '0' \].*from 0, set classes: /);
  });

  it('must include every label', () => {
    assert.throws(() => classesFor(['no', 'yes'], 'yes', 'maybe'), /has \[ 'maybe' \].*rows of other classes$/);
  });
});

describe('labels for the classes 1, 2 and 3', () => {
  const names = ['1', '2', '3'];
  /** Plans a job, and returns its task and the class of each label. */
  function read(found: string[], job: { classes?: string[]; trained?: Task; saved?: Task; onlyEvaluates?: boolean }) {
    const { classes, trained, saved, onlyEvaluates = false } = job;
    const known = trained?.outputs ?? [];
    const head = { ...trained, outputs: known, names: known, problemType: trained?.problemType, hasBias: true };
    const labels = { found, rows: new Map(found.map((label) => [label, 10])), declared: [], lists: [] };
    const common = { labelColumn: 'label', isCut: false, onlyEvaluates };
    const unstated = { problemType: undefined, listFormat: undefined, twins: undefined };
    const task = planTask({ ...common, ...unstated, labels, classes, head, where: 'column label' }, saved);
    const source = { labels: found, classLists: [] };
    const mapped = { classes: task.outputs, areClassesGiven: classes !== undefined, source, written: labels };
    const { classOf } = mapLabels({ ...common, ...mapped, name: 'data', numericLabels: task.numericLabels });
    return { task, classOf };
  }
  const onNames = read(names, {}).task;
  const onIndices = read(['0', '1', '2'], { classes: names }).task;

  it('may be indices beside a Parquet file that names its classes', () => {
    const [plain, listed] = [
      { labels: ['0', '1'], classLists: [] },
      { labels: ['1', '2'], classLists: [names] },
    ];
    const found = ['0', '1', '2'];
    const labels = { found, rows: new Map(found.map((label) => [label, 10])), declared: names, lists: [names] };
    const head = { outputs: [], names: [], problemType: undefined, hasBias: true };
    const common = { labelColumn: 'label', isCut: false, classes: names };
    const unstated = { problemType: undefined, listFormat: undefined, twins: undefined, where: 'column label' };
    const { numericLabels } = planTask(
      { ...common, ...unstated, labels, head, unlistedLabels: plain.labels },
      undefined,
    );
    for (const source of [plain, listed]) {
      const request = { ...common, areClassesGiven: true, source, written: labels, name: 'data', numericLabels };
      assert.deepEqual(mapLabels(request).classOf, [0, 1]);
    }
  });

  for (const given of [{}, { classes: names }]) {
    const title = 'classes' in given ? 'with classes' : 'without classes';

    it(`keep their meaning in an evaluation, a later stage and a resumed job, ${title}`, () => {
      const jobsAfter = (task: Task) => [{ trained: task, onlyEvaluates: true }, { trained: task }, { saved: task }];
      for (const job of jobsAfter(onNames)) assert.deepEqual(read(['1', '2'], { ...given, ...job }).classOf, [0, 1]);
      for (const job of jobsAfter(onIndices)) assert.deepEqual(read(['1', '2'], { ...given, ...job }).classOf, [1, 2]);
    });

    it(`are refused in an evaluation if they are written in the other way, ${title}`, () => {
      const evaluate = (found: string[], trained: Task) => () =>
        read(found, { ...given, trained, onlyEvaluates: true });
      assert.throws(evaluate(['0', '1', '2'], onNames), /has '0', and not \[ '1', '2', '3' \]; write each label as/);
      assert.throws(
        evaluate(names, onIndices),
        /has '3', and not \[ '0', '1', '2' \], which are the indices of .*; write/,
      );
    });

    it(`may be written in the other way in a later stage, ${title}`, () => {
      assert.deepEqual(read(names, { ...given, trained: onIndices }).classOf, [0, 1, 2]);
      assert.deepEqual(read(['0', '1', '2'], { ...given, trained: onNames }).classOf, [0, 1, 2]);
    });
  }
});
