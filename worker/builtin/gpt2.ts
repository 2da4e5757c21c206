import { z } from 'zod';
import { defineTraining } from '../program/define.ts';
import { applyLayers, positionEmbedding, tiedOutputHead } from '../program/layers.ts';
import { fileTokens, syntheticTokens } from './tokens.ts';
import { transformer, transformerOptimizer, transformerParameters } from './transformer.ts';

/**
 * GPT-2 (Radford et al., 2019) without dropout: 124,475,904 parameters by default. The vocabulary of 50,257 tokens is
 * padded to a multiple of 128 for tensor cores.
 */
export default defineTraining({
  parameters: z.object({
    ...transformerParameters,
    sequenceLength: z.int().min(2).max(65_536).default(1024),
    vocabularySize: z.int().min(2).max(1_000_000).default(50_304),
    file: z.string().optional(),
  }),
  model: (tf, { sequenceLength, vocabularySize, ...sizes }) => {
    const inputs = tf.input({ shape: [sequenceLength], dtype: 'int32' });
    const embedding = tf.layers.embedding({
      name: 'tokens',
      inputDim: vocabularySize,
      outputDim: sizes.hiddenSize,
      embeddingsInitializer: tf.initializers.randomNormal({ stddev: 0.02 }),
    });
    const embedded = applyLayers(inputs, embedding, positionEmbedding({ name: 'positions' }));
    const hidden = transformer(tf, embedded, { ...sizes, causal: true, activation: 'gelu_new', epsilon: 1e-5 });
    return tf.model({ inputs, outputs: applyLayers(hidden, tiedOutputHead({ embedding })) });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: transformerOptimizer,
  data: ({ parameters, seed }) =>
    parameters.file === undefined ? syntheticTokens(parameters, seed) : fileTokens(parameters, parameters.file),
});
