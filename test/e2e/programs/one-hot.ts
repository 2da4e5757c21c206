import { defineTraining } from 'hayate';
import { z } from 'zod';

const samples = 32;
const oneHot = (sample: number) => Array.from({ length: samples }, (_, at) => Number(at === sample % samples));
let scale = 1;

/** Sample i has the one-hot input i, so weight i stays 0 unless that sample is trained. */
export default defineTraining({
  parameters: z.object({ usesRank: z.boolean() }),
  model: (tf) =>
    tf.sequential({
      layers: [tf.layers.dense({ inputShape: [samples], units: 1, useBias: false, kernelInitializer: 'zeros' })],
    }),
  loss: 'mse',
  optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
  data: ({ parameters: { usesRank }, rank, batchSize, globalBatchSize, startSample }) => {
    scale = 5;
    return (function* () {
      for (let first = startSample + (usesRank ? rank * batchSize : 0); ; first += globalBatchSize) {
        const x = Array.from({ length: batchSize }, (_, at) => oneHot(first + at));
        yield { x: Float32Array.from(x.flat()), y: new Float32Array(batchSize).fill(1) };
      }
    })();
  },
  validation: {
    // The input is all zeros, so the loss is the square of the target. That is 1 if `data` has set the scale.
    data: () => ({
      numSamples: 4096,
      getItem: () => ({ x: new Float32Array(samples), y: Float32Array.of(5 / scale) }),
    }),
  },
});
