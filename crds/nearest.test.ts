import assert from 'node:assert/strict';
import { nearest } from './nearest.ts';

describe('nearest', () => {
  it('suggests the closest word, or nothing if none is close', () => {
    assert.equal(nearest('vaildate', ['start', 'run', 'validate']), 'validate');
    assert.equal(nearest('xyz', ['start', 'run', 'validate']), undefined);
  });

  it('treats case and underscores as typos', () => {
    assert.equal(nearest('SGD', ['adam', 'sgd']), 'sgd');
    assert.equal(nearest('learning_rate', ['epsilon', 'learningRate']), 'learningRate');
  });

  it('does not suggest a word that shares only a few letters', () => {
    const settings = ['learningRate', 'momentum', 'nesterov', 'beta1', 'beta2', 'epsilon'];
    for (const word of ['clipNorm', 'weightDecay', 'rho', 'decay', 'centered', 'amsgrad', 'lr'])
      assert.equal(nearest(word, settings), undefined, word);
  });
});
