import { defineTraining } from 'hayate';
import small from './small.ts';

/** Takes XLA seconds to compile, because no two layers have the same shape. */
export default defineTraining({
  ...small,
  model: (tf) =>
    tf.sequential({
      layers: [
        tf.layers.inputLayer({ inputShape: [12] }),
        ...Array.from({ length: 100 }, (_, layer) => tf.layers.dense({ units: 103 - layer, activation: 'tanh' })),
      ],
    }),
});
