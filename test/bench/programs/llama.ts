import { defineTraining, fromConfig } from '@hayate/worker/api.ts';
import { syntheticTokens } from '@hayate/worker/builtin/tokens.ts';
import { z } from 'zod';

/** Layers, hidden size, intermediate size, heads and key-value heads, from config.json of SmolLM2 and Llama 3. */
const shapes = {
  tiny: [2, 32, 64, 4, 2],
  '135M': [30, 576, 1536, 9, 3],
  '1B': [16, 2048, 8192, 32, 8],
  '3B': [28, 3072, 8192, 24, 8],
  '8B': [32, 4096, 14_336, 32, 8],
  '70B': [80, 8192, 28_672, 64, 8],
} as const;

const schema = z.object({
  size: z.enum(['tiny', '135M', '1B', '3B', '8B', '70B']).default('1B'),
  vocabularySize: z.int().min(2).default(128_256),
  sequenceLength: z.int().min(2).default(2048),
});

/** The model's config.json. */
export function llamaConfig({ size, vocabularySize, sequenceLength }: z.output<typeof schema>) {
  const [layers, hiddenSize, intermediateSize, heads, keyValueHeads] = shapes[size];
  return {
    model_type: 'llama',
    num_hidden_layers: layers,
    num_attention_heads: heads,
    num_key_value_heads: keyValueHeads,
    hidden_size: hiddenSize,
    intermediate_size: intermediateSize,
    vocab_size: vocabularySize,
    max_position_embeddings: sequenceLength,
    tie_word_embeddings: hiddenSize < 4096,
  };
}

/** Full training of a Llama 3 with random weights. */
export default defineTraining({
  parameters: schema,
  model: (tf, parameters) =>
    fromConfig(llamaConfig(parameters)).build(tf, { sequenceLength: parameters.sequenceLength }),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'adamw', learningRate: 1e-4 }),
  data: ({ parameters, seed }) => syntheticTokens(parameters, seed),
});
