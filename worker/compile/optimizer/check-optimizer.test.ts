import assert from 'node:assert/strict';
import { ProgramError } from '../../errors/program-error.ts';
import { checkOptimizer } from './check-optimizer.ts';

describe('checkOptimizer', () => {
  const problemOf = (returned: unknown): string => {
    try {
      checkOptimizer(returned);
    } catch (error) {
      assert.ok(error instanceof ProgramError);
      return error.message;
    }
    return '';
  };

  it('accepts all valid options and ignores undefined ones', () => {
    for (const settings of [
      { kind: 'sgd', learningRate: 0 },
      { kind: 'momentum', learningRate: 0.1, momentum: 0.9, nesterov: true },
      { kind: 'adam', learningRate: 0.1, beta1: 0, beta2: 0.99, epsilon: 1e-8, clipNorm: undefined },
      { kind: 'rmsprop', learningRate: () => 1, decay: 0.9, momentum: 0.5, centered: true, clip: { norm: 1 } },
      {
        kind: 'adagrad',
        learningRate: { peak: 1, decay: 'cosine' },
        initialAccumulatorValue: 0,
      },
      {
        kind: 'adam',
        learningRate: { peak: 1, warmupSteps: 5, decay: { milestones: [9], gamma: 0.1 } },
        weightDecay: 0,
      },
      { kind: 'adamw', learningRate: 1, weightDecay: { rate: 0.1, except: ['*/bias'] }, clip: { globalNorm: 1 } },
      { kind: 'adamw', learningRate: 1, weightDecay: { rate: 0.1 } },
    ])
      assert.equal(checkOptimizer(settings), settings);
  });

  it('reports invalid values and unknown options together, with suggestions', () => {
    const settings = { kind: 'adam', learningRate: '0.1', beta_1: 0.8, beta2: 1, clipNorm: 1, weightDecay: 0.1 };
    assert.equal(
      problemOf(settings),
      "optimizer returned wrong settings: learningRate must be a number of at least 0, not '0.1'; " +
        'beta2 must be a number of at least 0 and below 1, not 1; ' +
        'adam has no option beta_1; did you mean beta1?; ' +
        'adam has no option clipNorm; write clip: { norm: … }',
    );
    assert.match(problemOf({ kind: 'sgd', learningRate: 1, momentum: 0.9 }), /sgd has no option momentum/);
    assert.match(problemOf({ kind: 'sgd', learningRate: 1, valueOf: 1 }), /sgd has no option valueOf/);
    assert.match(
      problemOf({ kind: 'momentum', learningRate: 1, momentum: 0.9, nesterov: 'yes' }),
      /nesterov must be true or false, not 'yes'/,
    );
  });

  it('reports errors in nested options', () => {
    const problems = (settings: object) => problemOf({ kind: 'sgd', learningRate: 1, ...settings });
    assert.match(
      problems({ learningRate: { peak: 1, warmUpStep: 3 } }),
      /learningRate has no option warmUpStep; did you mean warmupSteps\?/,
    );
    assert.match(
      problems({ learningRate: { peak: 1, decay: 'exp' } }),
      /learningRate.decay must be 'cosine', 'linear' or/,
    );
    assert.match(problems({ clip: { norm: 0 } }), /clip.norm must be a number above 0, not 0/);
    assert.match(
      problems({ clip: { norm: 1, value: 1 } }),
      /clip must be one of \{ value \}, \{ norm \} and \{ globalNorm \}/,
    );
    assert.match(problems({ clip: 1 }), /clip must be one of/);
    assert.match(problems({ clip: { toString: 1 } }), /clip has no option toString; it has value, norm, globalNorm/);
    assert.match(problems({ constructor: 1 }), /sgd has no option constructor; it has learningRate/);
    assert.match(
      problems({ weightDecay: { rate: 1, except: 'bias' } }),
      /weightDecay.except must be a list of names of weights/,
    );
  });

  it('lists the supported optimizers', () => {
    assert.match(problemOf({ kind: 'ftrl', learningRate: 1 }), /sgd \| momentum \| rmsprop.*its kind is 'ftrl'$/);
    assert.match(problemOf({ kind: 'SGD', learningRate: 1 }), /did you mean sgd\?$/);
    for (const kind of ['constructor', 'toString', undefined, ['sgd']]) {
      assert.match(problemOf({ kind, learningRate: 1 }), /sgd \| momentum \| rmsprop/);
    }
    for (const returned of [undefined, null, 'adam', 0.1]) assert.match(problemOf(returned), /optimizer must return/);
    assert.match(problemOf(Promise.resolve({ kind: 'sgd', learningRate: 1 })), /make it not async/);
  });
});
