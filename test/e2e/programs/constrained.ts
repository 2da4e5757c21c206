import { defineTraining } from 'hayate';
import small from './small.ts';

/** Its weights stay whole and its optimizer has no state, so a sharded step holds no shard. */
export default defineTraining({
  ...small,
  model: (tf) =>
    tf.sequential({ layers: [tf.layers.dense({ inputShape: [12], units: 4, kernelConstraint: 'maxNorm' })] }),
  optimizer: () => ({ kind: 'sgd', learningRate: 0.05, clip: { globalNorm: 1 } }),
});
