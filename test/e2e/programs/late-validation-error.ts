import { defineTraining } from 'hayate';

const sampleOf = (index: number) => ({ x: Float32Array.of(Math.sin(index), 1), y: Float32Array.of(index % 2) });

/** Rank 1 of two reads the last validation sample, and fails. */
export default defineTraining({
  model: (tf) =>
    tf.sequential({ layers: [tf.layers.dense({ inputShape: [2], units: 2 }), tf.layers.dense({ units: 1 })] }),
  loss: 'mse',
  optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
  data: () => ({ numSamples: 64, getItem: sampleOf }),
  validation: {
    data: () => ({
      numSamples: 1024,
      getItem(index) {
        if (index === 1023) throw new Error('the last sample is broken');
        return sampleOf(100 + index);
      },
    }),
  },
});
