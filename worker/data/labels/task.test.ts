import assert from 'node:assert/strict';
import { evaluatedClasses, planTask, type Task } from './task.ts';

describe('the classes of a model that is evaluated', () => {
  const classesFor = (known: string[], ...found: string[]) => evaluatedClasses(known, found, 'column label');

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

  describe('if they are the numbers 1, 2 and 3', () => {
    const names = ['1', '2', '3'];
    function plan(found: string[], classes?: string[], trained?: Task) {
      const rows = new Map(found.map((label) => [label, 10]));
      const known = trained?.outputs ?? [];
      const head = { ...trained, outputs: known, names: known, problemType: trained?.problemType, hasBias: true };
      const unstated = { problemType: undefined, listFormat: undefined, twins: undefined, isCut: false };
      const labels = { found, rows, declared: [], lists: [] };
      const request = { ...unstated, labels, classes, head, where: 'column label', labelColumn: 'label' };
      return planTask({ ...request, onlyEvaluates: trained !== undefined }, undefined);
    }

    for (const classes of [undefined, names]) {
      it(`are names after training on names, ${classes ? 'with' : 'without'} classes`, () => {
        const trained = plan(names, classes);
        assert.deepEqual(plan(['1', '2'], classes, trained).spellings, names);
        assert.throws(() => plan(['0', '1', '2'], classes, trained), /has \[ '0' \], but .* on the labels \[ '1'/);
      });

      it(`are indices after training on indices, ${classes ? 'with' : 'without'} classes`, () => {
        const trained = plan(['0', '1', '2'], names);
        const { outputs, spellings } = plan(['1', '2'], classes, trained);
        assert.deepEqual({ outputs, spellings }, { outputs: names, spellings: ['0', '1', '2'] });
        assert.throws(() => plan(names, classes, trained), /has \[ '3' \], but .* on the labels \[ '0'/);
      });
    }
  });
});
