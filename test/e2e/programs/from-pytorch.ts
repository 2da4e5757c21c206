import { defineTraining } from 'hayate';
import { z } from 'zod';

/** A linear layer named `fc` that starts from `from`. Its inputs are 0, so its kernel never changes. */
export default defineTraining({
  parameters: z.object({ from: z.string(), inputs: z.int(), outputs: z.int() }),
  model: (tf, { inputs, outputs }) =>
    tf.sequential({ layers: [tf.layers.dense({ name: 'fc', inputShape: [inputs], units: outputs, useBias: false })] }),
  loss: 'meanSquaredError',
  optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
  initialWeights: ({ from }) => from,
  *data({ batchSize, parameters: { inputs, outputs } }) {
    for (;;) yield { x: new Float32Array(batchSize * inputs), y: new Float32Array(batchSize * outputs) };
  },
});
