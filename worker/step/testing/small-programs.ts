import { generator } from '../../engine/random.ts';
import type { Batch } from '../../program/define.ts';
import { defineTraining } from '../../program/define.ts';

/** Uses everything that makes a step hard to reproduce: dropout, moving averages and Adam. */
export const everything = defineTraining({
  model: (tf) =>
    tf.sequential({
      layers: [
        tf.layers.conv2d({ inputShape: [6, 6, 1], filters: 4, kernelSize: 3, activation: 'relu' }),
        tf.layers.batchNormalization({}),
        tf.layers.maxPooling2d({ poolSize: 2 }),
        tf.layers.flatten(),
        tf.layers.dropout({ rate: 0.2 }),
        tf.layers.dense({ units: 3 }),
      ],
    }),
  loss: 'sparseSoftmaxCrossEntropy',
  // Some gradients are zero up to rounding. With a tiny epsilon, Adam would turn that noise into full steps.
  optimizer: () => ({ kind: 'adam', learningRate: 0.02, epsilon: 1e-3 }),
  data: ({ rank, worldSize, batchSize, seed, startStep }) =>
    spots(seed, startStep, rank * batchSize, batchSize, worldSize * batchSize),
  validation: { data: () => [...take(spots(99, 0, 0, 30, 30), 2)], metrics: ['accuracy'] },
});

/** Has no rank-dependent ops, so every world size must reach the same weights. */
export const plain = defineTraining({
  ...everything,
  model: (tf) =>
    tf.sequential({
      layers: [
        tf.layers.conv2d({ inputShape: [6, 6, 1], filters: 4, kernelSize: 3, activation: 'relu' }),
        tf.layers.maxPooling2d({ poolSize: 2 }),
        tf.layers.flatten(),
        tf.layers.dense({ units: 3 }),
      ],
    }),
  optimizer: () => ({ kind: 'momentum', learningRate: 0.05, momentum: 0.9 }),
});

/** Convolution, batch normalization and ReLU blocks, as in a ResNet. */
export const rectified = defineTraining({
  ...plain,
  model: (tf) =>
    tf.sequential({
      layers: [
        tf.layers.conv2d({ inputShape: [6, 6, 1], filters: 8, kernelSize: 3, useBias: false }),
        tf.layers.batchNormalization({}),
        tf.layers.reLU(),
        tf.layers.conv2d({ filters: 5, kernelSize: 3, useBias: false }),
        tf.layers.batchNormalization({}),
        tf.layers.reLU(),
        tf.layers.flatten(),
        tf.layers.dense({ units: 3 }),
      ],
    }),
});

/** Images in which the label determines which third is bright. */
function* spots(seed: number, startStep: number, first: number, count: number, global: number): Generator<Batch> {
  for (let step = startStep; ; step++) {
    const x = new Float32Array(count * 36);
    const y = new Int32Array(count);
    for (let i = 0; i < count; i++) {
      const random = generator(seed, step * global + first + i);
      const label = Math.floor(random() * 3);
      y[i] = label;
      for (let p = 0; p < 36; p++) x[i * 36 + p] = random() + (Math.floor(p / 12) === label ? 0.7 : 0);
    }
    yield { x, y };
  }
}

function* take<T>(items: Iterable<T>, count: number): Generator<T> {
  let left = count;
  for (const item of items) {
    if (left-- === 0) return;
    yield item;
  }
}
