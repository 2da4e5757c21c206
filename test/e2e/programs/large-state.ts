import { defineTraining } from 'hayate';
import { z } from 'zod';

const samples = (width: number) => ({
  numSamples: 2,
  x: Float32Array.from({ length: 2 * width }, (_, at) => Math.sin(at)),
  y: Int32Array.of(0, 1),
});

/** Square dense layers with AdamW: a large state and little compute. */
export default defineTraining({
  parameters: z.object({
    layers: z.int(),
    width: z.int(),
    frozenLayers: z.int().default(0),
    weights: z.string().optional(),
  }),
  model: (tf, { layers, width, frozenLayers }) =>
    tf.sequential({
      layers: Array.from({ length: layers }, (_, at) =>
        tf.layers.dense({ name: `layer${at}`, inputShape: [width], units: width, trainable: at >= frozenLayers }),
      ),
    }),
  initialWeights: ({ weights }) => weights,
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'adamw', learningRate: 1e-5 }),
  data: ({ parameters }) => samples(parameters.width),
});
