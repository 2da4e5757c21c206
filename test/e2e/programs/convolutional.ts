import { defineTraining } from 'hayate';
import small from './small.ts';

/** The data and faults of small.ts, with autotuned kernels, moving averages, dropout and 2 MiB of gradients. */
export default defineTraining({
  ...small,
  model: (tf) =>
    tf.sequential({
      layers: [
        tf.layers.dense({ inputShape: [12], units: 512 }),
        tf.layers.reshape({ targetShape: [8, 8, 8] }),
        tf.layers.conv2d({ filters: 16, kernelSize: 3, padding: 'same', activation: 'relu' }),
        tf.layers.batchNormalization(),
        tf.layers.flatten(),
        tf.layers.dense({ units: 512, activation: 'tanh' }),
        tf.layers.dropout({ rate: 0.2 }),
        tf.layers.dense({ units: 4 }),
      ],
    }),
  optimizer: () => ({ kind: 'momentum', learningRate: 0.001, momentum: 0.9 }),
});
