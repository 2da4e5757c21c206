import assert from 'node:assert/strict';
import { planTraining } from '../compile/build.ts';
import { outputBytes } from '../compile/plan-target.ts';
import type { LossFunction, TrainingProgram } from '../program/define.ts';
import { everything, plain } from '../step/testing/small-programs.ts';
import { splitWarnings } from './split-warnings.ts';

// Equal to the number of outputs, so that shapes alone do not identify the batch axis.
const batchSize = 3;
const plan = (changes: Partial<TrainingProgram>) =>
  planTraining(
    { program: { ...plain, ...changes }, parameters: {}, batchSize, seed: 1, recycling: true },
    { bytesOf: outputBytes },
  );
const warnings = async (changes: Partial<TrainingProgram>, worldSize = 2) =>
  splitWarnings(await plan(changes), { batchSize, worldSize }).join('\n');

describe('splitWarnings', () => {
  it('names batch normalization and dropout only if the batch is split', async () => {
    assert.equal(await warnings(everything, 1), '');
    assert.match(await warnings(everything), /^batch normalization .* 3 of the 6 samples.*\ndropout .*$/);
    const optimizer = () => ({ kind: 'sgd', learningRate: 1, gradientAccumulationSteps: 4 }) as const;
    assert.match(await warnings({ ...everything, optimizer }, 1), /3 of the 12 samples/);
  });

  const losses: readonly [string, LossFunction, RegExp][] = [
    ['a weighted sum of means', (tf, y, p) => tf.add(tf.losses.huberLoss(y, p), tf.mul(tf.mean(p), 0.1)), /^$/],
    ['a per-sample ratio', (tf, y, p) => tf.mean(tf.div(p, tf.sum(y, -1, true))), /^$/],
    ['attention within samples', (tf, y, p) => tf.mean(tf.matMul(tf.expandDims(p, 2), tf.expandDims(y, 1))), /^$/],
    ['RMSE', (tf, y, p) => tf.sqrt(tf.losses.meanSquaredError(y, p)), /^the loss divides/],
    [
      'a count of predictions',
      (tf, _, p) => ({ sum: tf.sum(p), count: tf.sum(tf.greater(p, 0)) }),
      /^the loss divides/,
    ],
    [
      'pairwise distances',
      (tf, _, p) => tf.mean(tf.squaredDifference(tf.expandDims(p, 1), p)),
      /^samples are compared/,
    ],
  ];
  for (const [name, loss, expected] of losses)
    it(`classifies ${name}`, async () => assert.match(await warnings({ loss }), expected));

  it('finds a metric that divides by its own count', async () => {
    const validation: TrainingProgram['validation'] = {
      data: () => [],
      metrics: [{ ratio: (tf, y, p) => tf.div(tf.sum(p), tf.sum(y)) }],
    };
    assert.match(await warnings({ validation }, 1), /^a custom metric divides/);
  });

  it('is silent for constant counts, which need no all-reduce', async () => {
    const constant: LossFunction = (tf, _, p) => ({ sum: tf.sum(p), count: p.size });
    for (const loss of [plain.loss, constant]) {
      assert.equal(await warnings({ loss }), '');
      assert.equal((await plan({ loss })).counts, undefined);
    }
  });
});
