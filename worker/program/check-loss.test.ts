import assert from 'node:assert/strict';
import { lossSchema } from './check-loss.ts';
import { optionProblems } from './options.ts';

const lossProblems = (loss: unknown) => optionProblems(lossSchema, loss, 'loss');

describe('lossSchema', () => {
  it('accepts names, functions, options and per-output losses', () => {
    const losses = [
      'meanSquaredError',
      () => undefined,
      { fn: 'softmaxCrossEntropy', labelSmoothing: 0.1, classWeight: { 0: 1, 7: 2.5 }, weight: 3 },
      { fn: () => undefined, weight: 0.5 },
      { scores: 'sigmoidCrossEntropy', box: { fn: 'huber', weight: 2 } },
      'categoricalCrossentropy',
      'MAE',
      ['mse', { fn: 'binary_crossentropy', fromLogits: true }, () => undefined],
    ];
    for (const loss of losses) assert.deepEqual(lossProblems(loss), []);
  });

  it('suggests a name for tf.losses names, PyTorch names and typos', () => {
    const suggestion = (loss: string) => /did you mean (\w+)\?$/.exec(lossProblems(loss)[0] ?? '')?.[1];
    assert.equal(suggestion('CrossEntropyLoss'), 'sparseSoftmaxCrossEntropy');
    assert.equal(suggestion('binaryCrossEntropy'), 'binaryCrossentropy');
    assert.equal(suggestion('absoluteDifference'), 'meanAbsoluteError');
    assert.equal(suggestion('meanSquareError'), 'meanSquaredError');
    assert.match(lossProblems(undefined)[0] ?? '', /^loss must be one of .*, or a function, not undefined$/);
  });

  it('reports every problem with its output name', () => {
    const problems = lossProblems({
      scores: { fn: 'softmaxCrossEntropy', labelSmoothing: 2, classWeight: { cat: 1 }, smoothing: 1 },
      box: { fn: 'huber', labelSmoothing: 0.1, weight: 'much' },
    });
    assert.deepEqual(
      problems.map((problem) => problem.split(' ')[0]),
      [
        'loss.scores.labelSmoothing',
        'loss.scores.classWeight',
        'loss.scores',
        'loss.box.weight',
        'loss.box.labelSmoothing',
      ],
    );
    assert.deepEqual(lossProblems(['mse', { fn: 'mse', fromLogits: true }]), [
      'loss.1.fromLogits needs a cross entropy or a function',
    ]);
    assert.match(lossProblems([{ weight: 1 }]).join(), /^loss.0.fn must be one of .*, not undefined$/);
    for (const empty of [{}, []])
      assert.deepEqual(lossProblems(empty), ['loss must have a loss for at least one output']);
  });
});
