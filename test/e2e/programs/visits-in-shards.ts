import { defineTraining, webDataset } from 'hayate';
import { z } from 'zod';

const numSamples = 96;

/** With a batch of 8, weight i ends at 2 − 2^(1 − k) if sample i was trained on once, k steps before the end. */
export default defineTraining({
  parameters: z.object({ shards: z.string() }),
  model: (tf) =>
    tf.sequential({
      layers: [tf.layers.dense({ inputShape: [numSamples], units: 1, useBias: false, kernelInitializer: 'zeros' })],
    }),
  loss: (tf, _, visits) => tf.neg(tf.mean(visits)),
  optimizer: () => ({ kind: 'momentum', learningRate: 8, momentum: 0.5 }),
  data: ({ parameters }) =>
    webDataset(parameters.shards, {
      map: (sample) => {
        const index = Number(sample['__key__']);
        return { x: new Float32Array(numSamples).fill(1, index, index + 1) };
      },
    }),
});
