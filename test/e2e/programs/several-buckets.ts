import { defineTraining } from 'hayate';
import validated from './validated.ts';

/** Has several buckets of gradients on WebAssembly, so that the order of the all-reduce can matter. */
export default defineTraining({
  ...validated,
  model: (tf) =>
    tf.sequential({
      layers: [
        tf.layers.dense({ inputShape: [12], units: 256, activation: 'tanh' }),
        tf.layers.dense({ units: 256, activation: 'tanh' }),
        tf.layers.dense({ units: 512, activation: 'tanh' }),
        tf.layers.dense({ units: 4 }),
      ],
    }),
  validation: { ...validated.validation!, everySteps: 25 },
});
