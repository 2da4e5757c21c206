import { syntheticTokens } from '@hayate/worker/builtin/tokens.ts';
import { defineTraining, fromConfig } from 'hayate';
import { z } from 'zod';

const sequenceLength = 128;

/** A Llama with random weights. The defaults are the sizes of Llama 3.2 1B. */
export default defineTraining({
  parameters: z.object({
    layers: z.int().default(16),
    hiddenSize: z.int().default(2048),
    vocabularySize: z.int().default(128_256),
  }),
  model: (tf, { layers, hiddenSize, vocabularySize }) =>
    fromConfig({
      model_type: 'llama',
      num_hidden_layers: layers,
      num_attention_heads: 32,
      num_key_value_heads: 8,
      hidden_size: hiddenSize,
      intermediate_size: 4 * hiddenSize,
      vocab_size: vocabularySize,
      max_position_embeddings: sequenceLength,
      tie_word_embeddings: true,
    }).build(tf, { sequenceLength }),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'adamw', learningRate: 1e-4 }),
  data: ({ parameters: { vocabularySize }, seed }) => syntheticTokens({ vocabularySize, sequenceLength }, seed),
});
