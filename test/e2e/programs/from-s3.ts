import { defineTraining, tokenDataset } from 'hayate';
import { z } from 'zod';

/** A bigram model whose data and initial weights are at the given locations. */
export default defineTraining({
  parameters: z.object({ shards: z.string(), from: z.string().optional() }),
  model: (tf) => tf.sequential({ layers: [tf.layers.embedding({ inputDim: 8, outputDim: 8, inputLength: 4 })] }),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'momentum', learningRate: 0.1, momentum: 0.9 }),
  initialWeights: ({ from }) => from,
  data: ({ parameters }) => tokenDataset(parameters.shards, { dtype: 'uint16', sequenceLength: 4 }),
});
