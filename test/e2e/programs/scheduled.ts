import { defineTraining } from 'hayate';

const x = Float32Array.from({ length: 50 }, (_, at) => Math.sin(at));

/** The learning rate, and so the final weights, depend on the job's total number of steps. */
export default defineTraining({
  model: (tf) => tf.sequential({ layers: [tf.layers.dense({ inputShape: [1], units: 1 })] }),
  loss: 'mse',
  optimizer: () => ({ kind: 'adamw', learningRate: { peak: 0.1, decay: 'cosine' }, weightDecay: { rate: 0.1 } }),
  data: () => ({ numSamples: 50, x, y: x }),
});
