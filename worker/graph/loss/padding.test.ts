import assert from 'node:assert/strict';
import { splitBatch } from '@hayate/crds/world-size.ts';
import { openEngine } from '../../engine/open.ts';
import type { Tf } from '../../engine/tf.ts';
import type { Loss, TrainingProgram } from '../../program/define.ts';
import { captureTraining } from '../capture.ts';
import type { Layer } from '../layers.ts';
import { runGraph } from '../testing/run-graph.ts';

const weight = 0.5;
const linear = (tf: Tf) =>
  tf.layers.dense({
    inputShape: [1],
    units: 1,
    useBias: false,
    kernelInitializer: tf.initializers.constant({ value: weight }),
  });

function capture(loss: Loss, globalBatchSize: number, worldSize: number, layers = (tf: Tf): Layer[] => [linear(tf)]) {
  const program: TrainingProgram = {
    model: (tf) => tf.sequential({ layers: layers(tf) }),
    loss,
    optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
    data: () => [],
  };
  return captureTraining({ program, parameters: {}, seed: 0, ...splitBatch(globalBatchSize, worldSize) });
}

const sum = (values: readonly number[]) => values.reduce((total, value) => total + value, 0);

describe('a global batch that the ranks do not divide', () => {
  const squaredErrors: Record<string, Loss> = {
    'a built-in loss': 'mse',
    'a custom mean': (tf, y, p) => tf.mean(tf.squaredDifference(y, p)),
    'a sum divided by its size': (tf, y, p) => tf.div(tf.sum(tf.squaredDifference(y, p)), p.size),
    'a loss of tf.losses': (tf, y, p) => tf.losses.meanSquaredError(y, p),
    'a sum of shares': (tf, y, p) => tf.sum(tf.mul(tf.squaredDifference(y, p), 1 / p.size)),
    'a weighted loss of tf.losses': (tf, y, p) => tf.mul(2, tf.losses.meanSquaredError(y, p, 0.5)),
    'random numbers for each sample that cancel': (tf, y, p) => {
      const noise = tf.add(tf.randomNormal(p.shape), tf.mean(tf.randomUniform([p.shape[0], 4]), 1, true));
      return tf.mean(tf.squaredDifference(tf.add(y, noise), tf.add(p, noise)));
    },
    'a sum and a count': (tf, y, p) => ({ sum: tf.sum(tf.squaredDifference(y, p)), count: p.size }),
  };
  for (const [name, loss] of Object.entries(squaredErrors)) {
    it(`has the loss and the gradient of its samples with ${name}`, async () => {
      const engine = await openEngine('wasm');
      // With 5 samples on 4 ranks, one rank has a sample and padding, and one only padding.
      for (const [samples, worldSize] of [
        [8, 3],
        [5, 4],
        [4, 3],
      ] as const) {
        const { graph, countGraph, initial } = await capture(loss, samples, worldSize);
        const { batchSize } = splitBatch(samples, worldSize);
        const batches = Array.from({ length: worldSize }, (_, rank) => {
          const x = Float32Array.from({ length: batchSize }, (_, at) => rank * batchSize + at);
          return { x, y: x.map(Math.sin), sampleMask: x.map((place) => Number(place < samples)) };
        });
        const count = sum(
          batches.map((feeds) => runGraph(engine, countGraph!, { variables: [], feeds }).outputs[0]![0]!),
        );
        const lossScale0 = Float32Array.of(1 / count);
        const runs = batches.map((feeds) =>
          runGraph(engine, graph, { variables: initial, feeds: { ...feeds, lossScale0 } }),
        );
        const errors = Array.from({ length: samples }, (_, x) => weight * x - Math.sin(x));
        const expectedLoss = sum(errors.map((error) => error ** 2)) / samples;
        const expectedGradient = sum(errors.map((error, x) => 2 * error * x)) / samples;
        assert.ok(Math.abs(sum(runs.map((run) => run.loss!)) - expectedLoss) < 1e-5);
        assert.ok(Math.abs(sum(runs.map((run) => run.localGradients[0]![0]!)) - expectedGradient) < 1e-5);
      }
    });
  }

  const notMeans: Record<string, Loss> = {
    'a sum': (tf, y, p) => tf.sum(tf.squaredDifference(y, p)),
    'a scaled sum': (tf, y, p) => tf.mul(0.5, tf.sum(tf.squaredDifference(y, p))),
    'a sum divided by a constant': (tf, y, p) => tf.div(tf.sum(tf.squaredDifference(y, p)), 8),
    'a sum with a constant count': (tf, y, p) => ({ sum: tf.sum(tf.squaredDifference(y, p)), count: 3 }),
    'a sum that is zero for small values': (tf, _, p) => tf.sum(tf.relu(tf.sub(tf.abs(p), 2))),
    'a mean plus a small sum': (tf, y, p) =>
      tf.add(tf.mean(tf.squaredDifference(y, p)), tf.mul(1e-5, tf.sum(tf.square(p)))),
    'a maximum': (tf, y, p) => tf.max(tf.squaredDifference(y, p)),
    'a softmax over the batch': (tf, y, p) => tf.mean(tf.mul(y, tf.transpose(tf.logSoftmax(tf.transpose(p))))),
    'over all pairs': (tf, y, p) => tf.mean(tf.square(tf.sub(p, tf.reshape(y, [1, -1])))),
    'a ratio per class': (tf, y, p) => tf.mean(tf.div(tf.sum(tf.mul(y, p), 0), tf.sum(tf.add(y, p), 0))),
    'a noisy sum': (tf, _, p) => tf.sum(tf.mul(p, tf.randomNormal(p.shape))),
    'weighted by position': (tf, _, p) => tf.mean(tf.mul(tf.reshape(p, [-1]), tf.range(0, p.size))),
    'a running sum': (tf, _, p) => tf.mean(tf.cumsum(p)),
    'that of the first sample': (tf, _, p) => tf.mean(tf.slice(p, 0, 1)),
    'a root mean square': (tf, y, p) => tf.sqrt(tf.mean(tf.squaredDifference(y, p))),
  };
  for (const [name, loss] of Object.entries(notMeans)) {
    it(`is refused if the loss is ${name}`, async () => {
      const refusal = { code: 'unevenBatch', message: /is no mean over samples|depend on each other/ };
      await assert.rejects(capture(loss, 8, 3), refusal);
      // These call the loss with one sample at a time.
      await assert.rejects(capture(loss, 3, 2), refusal);
      await assert.rejects(capture(loss, 3, 4), refusal);
    });
  }

  it('is refused with the true reason if samples share random numbers, or if the count is random', async () => {
    const shared: Loss = (tf, _, p) => tf.mean(tf.mul(p, tf.randomUniform([1])));
    await assert.rejects(capture(shared, 8, 3), /because the loss draws random numbers for the whole batch/);
    const sampled: Loss = (tf, _, p) => {
      const mask = tf.round(tf.randomUniform(p.shape));
      return { sum: tf.sum(tf.mul(p, mask)), count: tf.sum(mask) };
    };
    await assert.rejects(capture(sampled, 8, 3), /because the count of the loss depends on random numbers/);
  });

  it('checks the loss of long sequences of many classes, whose number is written into it', async () => {
    const classes = 3000;
    const layers = (tf: Tf) => [tf.layers.dense({ inputShape: [4096, 1], units: classes })];
    const lossWith =
      (reduction: 'mean' | 'sum'): Loss =>
      (tf, _, p) =>
        tf[reduction](tf.mul(tf.logSoftmax(p), tf.range(0, classes)));
    await capture(lossWith('mean'), 8, 3, layers);
    await assert.rejects(capture(lossWith('sum'), 8, 3, layers), /the loss is no mean/);
  });

  it('is refused with batch normalization', async () => {
    const layers = (tf: Tf) => [linear(tf), tf.layers.batchNormalization()];
    await assert.rejects(capture('mse', 8, 3, layers), /batch statistics/);
    await capture('mse', 8, 4, layers);
  });
});
