import assert from 'node:assert/strict';
import { evaluatedClasses, planTask, type Task, type TaskRequest } from './task.ts';
import { mapLabels } from './testing/map-labels.ts';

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
  function read(found: string[], job: Partial<TaskRequest> & { trained?: Task; saved?: Task }) {
    const { classes, trained, saved, trainsHead = true, ...more } = job;
    const known = trained?.outputs ?? [];
    const head = {
      ...trained,
      outputs: known,
      names: known,
      problemType: trained?.problemType,
      hasBias: true,
      isOwn: false,
    };
    const labels = { found, rows: new Map(found.map((label) => [label, 10])), declared: [], lists: [] };
    const common = { labelColumn: 'label', isCut: false, trainsHead };
    const unstated = { problemType: undefined, listFormat: undefined, twins: undefined };
    const task = planTask({ ...common, ...unstated, labels, classes, head, where: 'column label', ...more }, saved);
    const source = { labels: found, classLists: more.labels ? [names] : [] };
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
    const head = { outputs: [], names: [], problemType: undefined, hasBias: true, isOwn: false };
    const common = { labelColumn: 'label', isCut: false, trainsHead: true, classes: names };
    const unstated = { problemType: undefined, listFormat: undefined, twins: undefined, where: 'column label' };
    const { numericLabels } = planTask(
      { ...common, ...unstated, labels, head, unlistedLabels: plain.labels },
      undefined,
    );
    for (const source of [plain, listed]) {
      const request = { ...common, areClassesGiven: true, source, written: labels, name: 'data', numericLabels };
      assert.deepEqual(mapLabels(request).classOf, [0, 1]);
      assert.deepEqual(mapLabels({ ...request, numericLabels: undefined }).classOf, [0, 1]);
    }
  });

  const unrecorded = { ...onIndices, numericLabels: undefined };
  const bothLines = /for names, set numericLabels: names; for indices, .*set numericLabels: indices$/;

  it('are refused beside a Parquet file that names its classes, if they fit both meanings', () => {
    const labels = { found: names, rows: new Map(names.map((name) => [name, 10])), declared: names, lists: [names] };
    const beside = (unlistedLabels: string[], unlistedValidationLabels: string[], more = {}) =>
      read(names, { labels, unlistedLabels, unlistedValidationLabels, ...more }).task.numericLabels;
    assert.throws(() => beside(['1', '2'], []), bothLines);
    assert.throws(() => beside([], ['1', '2']), bothLines);
    assert.equal(beside([], ['1', '2'], { numericLabels: 'indices' }), 'indices');
    assert.equal(beside([], ['1', '3']), 'names');
    assert.equal(beside([], ['0', '1']), 'indices');
    assert.equal(beside([], [], { trained: unrecorded }), undefined);
  });

  it('are names if they fit both meanings of classes that only the job has listed', () => {
    assert.deepEqual(read(['1', '2'], { classes: names }).classOf, [0, 1]);
  });

  it('are not refused in a job that resumes on the same sources without a record', () => {
    assert.deepEqual(read(['1', '2'], { saved: unrecorded }).classOf, [0, 1]);
  });

  it('have one meaning if -1 is a class and has rows, or if both meanings give the same classes', () => {
    const trainedOn = (...outputs: string[]) => ({ trained: { ...unrecorded, outputs } });
    assert.deepEqual(read(['-1', '0', '1'], trainedOn('-1', '0', '1')).classOf, [0, 1, 2]);
    assert.deepEqual(read(['0', '1'], trainedOn('0', '1', '3', '2')).classOf, [0, 1]);
  });

  it('are read as numericLabels says, whatever the record is, and are refused if they do not fit it', () => {
    for (const job of [{ trained: onNames }, { trained: onNames, trainsHead: false }, { saved: onNames }]) {
      assert.deepEqual(read(['1', '2'], { ...job, numericLabels: 'indices' }).classOf, [1, 2]);
      assert.throws(() => read(names, { ...job, numericLabels: 'indices' }), /has '3', and not/);
    }
  });

  it("are indices into the head's classes if numericLabels says so, even if a class has no rows", () => {
    const { task, classOf } = read(['0', '2'], { trained: unrecorded, numericLabels: 'indices' });
    assert.deepEqual([task.outputs, classOf], [names, [0, 2]]);
  });

  it('leave no record of numericLabels for classes that are no numbers', () => {
    assert.equal(read(['0', '1'], { classes: ['no', 'yes'], numericLabels: 'indices' }).task.numericLabels, undefined);
  });

  for (const given of [{}, { classes: names }]) {
    const title = 'classes' in given ? 'with classes' : 'without classes';

    it(`keep their meaning in an evaluation, a later stage and a resumed job, ${title}`, () => {
      const jobsAfter = (task: Task) => [{ trained: task, trainsHead: false }, { trained: task }, { saved: task }];
      for (const job of jobsAfter(onNames)) assert.deepEqual(read(['1', '2'], { ...given, ...job }).classOf, [0, 1]);
      for (const job of jobsAfter(onIndices)) assert.deepEqual(read(['1', '2'], { ...given, ...job }).classOf, [1, 2]);
    });

    it(`are refused if they fit both meanings and nothing records one, until numericLabels is set, ${title}`, () => {
      const evaluation = { trained: unrecorded, trainsHead: false };
      for (const after of [evaluation, { trained: unrecorded }, { saved: unrecorded, hasNewSources: true }]) {
        const job = { ...given, ...after };
        assert.throws(() => read(['1', '2'], job), bothLines);
        assert.deepEqual(read(['1', '2'], { ...job, numericLabels: 'names' }).classOf, [0, 1]);
        assert.deepEqual(read(['1', '2'], { ...job, numericLabels: 'indices' }).classOf, [1, 2]);
        assert.deepEqual(read(names, job).classOf, [0, 1, 2]);
      }
    });

    it(`are refused in an evaluation if they are written in the other way, ${title}`, () => {
      const evaluate = (found: string[], trained: Task) => () => read(found, { ...given, trained, trainsHead: false });
      assert.throws(
        evaluate(['0', '1', '2'], onNames),
        /has '0', and not \[ '1', '2', '3' \]; if the labels are indices, set numericLabels: indices$/,
      );
      assert.throws(
        evaluate(names, onIndices),
        /has '3', and not \[ '0', '1', '2' \], which are the indices of .*; if the labels are names, set numericLabels: names$/,
      );
    });

    it(`may be written in the other way in a later stage, ${title}`, () => {
      assert.deepEqual(read(names, { ...given, trained: onIndices }).classOf, [0, 1, 2]);
      assert.deepEqual(read(['0', '1', '2'], { ...given, trained: onNames }).classOf, [0, 1, 2]);
    });
  }
});
