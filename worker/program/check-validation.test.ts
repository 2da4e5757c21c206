import assert from 'node:assert/strict';
import { validationSchema } from './check-validation.ts';
import { optionProblems } from './options.ts';

const validationProblems = (validation: unknown) => optionProblems(validationSchema, validation, 'validation');
const data = () => [];
const problemsOf = (more: object) => validationProblems({ data, ...more }).join('; ');

describe('validationSchema', () => {
  it('accepts metric names, functions and per-output lists', () => {
    const mine = () => undefined;
    assert.equal(
      problemsOf({ metrics: ['accuracy', 'top3Accuracy', 'huber', 'mae', { mine }], everySteps: 2, patience: 3 }),
      '',
    );
    assert.equal(problemsOf({ metrics: { size: ['meanAbsoluteError', { mine }] }, everyEpochs: 1, minDelta: 0.1 }), '');
    assert.deepEqual(validationProblems(undefined), []);
  });

  it('lists the supported metrics and suggests the closest', () => {
    assert.match(
      problemsOf({ metrics: ['f1', 'accuracy', 'mean_square_error', 'bleu'] }),
      /has f1 \(did you mean f1Score\?\), mean_square_error \(did you mean meanSquaredError\?\), bleu; there are accuracy, /,
    );
    assert.match(problemsOf({ metrics: ['sparse_categorical_accuracy'] }), /did you mean accuracy\?/);
    assert.match(problemsOf({ metrics: ['acuracy'] }), /did you mean accuracy\?/);
    assert.match(problemsOf({ metrics: 'accuracy' }), /must be a list such as \['accuracy'\]/);
    assert.match(problemsOf({ metrics: [{ loss: data }] }), /a name other than loss/);
  });

  it('reports all problems at once', () => {
    const wrong = {
      data: 3,
      everySteps: 0,
      everyEpochs: 1,
      patience: 1.5,
      monitor: 1,
      mode: 'up',
      minDelta: -1,
      every: 2,
    };
    const problems = validationProblems(wrong).join('; ');
    for (const part of [
      /data must be a function/,
      /everySteps must be an integer/,
      /everySteps and everyEpochs; set only one/,
      /patience must be/,
      /monitor must be/,
      /mode must be min or max/,
      /minDelta must be/,
      /no option every; it has data, everySteps/,
    ])
      assert.match(problems, part);
    assert.match(problemsOf({ patience: 3 }), /patience needs everySteps or everyEpochs/);
  });
});
