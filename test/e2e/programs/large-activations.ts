import { defineTraining } from 'hayate';
import small from './small.ts';

/** Has 1 MiB of activations per sample. They connect two matmuls, so XLA cannot fuse them away. */
export default defineTraining({
  ...small,
  model: (tf) =>
    tf.sequential({
      layers: [
        tf.layers.dense({ inputShape: [12], units: 32 }),
        tf.layers.dense({ units: 1 << 18, activation: 'tanh' }),
        tf.layers.dense({ units: 4 }),
      ],
    }),
});
