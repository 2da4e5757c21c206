import assert from 'node:assert/strict';
import { evaluatedClasses } from './task.ts';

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
});
