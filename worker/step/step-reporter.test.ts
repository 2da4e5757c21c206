import assert from 'node:assert/strict';
import { buildTraining } from '../compile/build.ts';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import type { LossFunction, TrainingProgram } from '../program/define.ts';
import { postedOf, trainSingleRank } from './testing/train-single-rank.ts';

/** The loss is w·x, so the gradient is x: (3, 4) times the number of the step. */
const linear: TrainingProgram = {
  model: (tf) => tf.sequential({ layers: [tf.layers.dense({ inputShape: [2], units: 1, useBias: false })] }),
  loss: ((tf, labels, prediction) => tf.add(tf.mean(prediction), tf.mean(labels))) satisfies LossFunction,
  optimizer: () => ({ kind: 'sgd', learningRate: 0.1, clip: { globalNorm: 1 } }),
  data: () => [1, 2, 3].map((step) => ({ x: Float32Array.of(3 * step, 4 * step), y: Float32Array.of(0) })),
};

describe('the reported gradient norm @native', () => {
  for (const [singleRank, expected] of [
    [true, [5, 10, 15]],
    [false, [undefined, 5, 10]],
  ] as const) {
    it(`is that of the latest update before clipping, ${singleRank ? 'without' : 'with'} an all-reduce`, async () => {
      const engine = await openTestEngine('xla');
      try {
        const request = { program: linear, parameters: {}, batchSize: 1, seed: 7, recycling: true, engine, singleRank };
        const steps = postedOf(await trainSingleRank(await buildTraining(request), { steps: 3 }), 'step');
        assert.deepEqual(
          steps.map(({ gradientNorm }) => gradientNorm),
          expected,
        );
      } finally {
        engine.dispose();
      }
    });
  }
});
