import { defineTraining } from 'hayate';
import small from './small.ts';

/** Has the optimizer of a fine-tuning job, and tensors with fewer elements than ranks. Tests give it micro-batches. */
export default defineTraining({
  ...small,
  model: (tf) =>
    tf.sequential({
      layers: [
        tf.layers.inputLayer({ inputShape: [12] }),
        ...[24, 24, 2, 2, 4].map((units) => tf.layers.dense({ units, activation: 'tanh' })),
      ],
    }),
  optimizer: () => ({ kind: 'adamw', learningRate: 0.01, clip: { globalNorm: 0.1 } }),
});
