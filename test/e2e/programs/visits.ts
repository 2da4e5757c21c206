import { defineTraining } from 'hayate';

const numSamples = 24;
const oneHot = (index: number) => ({ x: new Float32Array(numSamples).fill(1, index, index + 1) });
const data = () => ({ numSamples, getItem: oneHot });

/** On one rank, weight i counts how often sample i was trained on. */
export default defineTraining({
  model: (tf) =>
    tf.sequential({
      layers: [tf.layers.dense({ inputShape: [numSamples], units: 1, useBias: false, kernelInitializer: 'zeros' })],
    }),
  loss: (tf, _, visits) => tf.neg(tf.sum(visits)),
  optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
  data,
  validation: { data, metrics: [{ once: (tf, _, visits) => tf.mean(tf.cast(tf.equal(visits, 1), 'float32')) }] },
});
