import { defineTraining } from 'hayate';
import { noise, samples } from './samples.ts';

/**
 * The step of cart-pole: an action that was taken becomes more likely by the reward that came after it, which is the sample's weight.
 * Games are recorded ones; data cannot play with the weights of the moment.
 */
export default defineTraining({
  model: (tf) =>
    tf.sequential({
      layers: [tf.layers.dense({ inputShape: [4], units: 4, activation: 'elu' }), tf.layers.dense({ units: 1 })],
    }),
  loss: 'sigmoidCrossEntropy',
  optimizer: () => ({ kind: 'adam', learningRate: 0.05 }),
  data: (context) =>
    samples(context, (random) => {
      const x = noise(random, 4);
      const action = Number(random() < 0.5);
      return { x, y: action, sampleWeight: action === Number((x[2] ?? 0) > 0) ? 1 : 0.1 };
    }),
});
