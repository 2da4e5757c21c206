import { defineTraining, fromConfig } from '@hayate/worker/api.ts';
import { syntheticTokens } from '@hayate/worker/builtin/tokens.ts';
import { z } from 'zod';

/** LoRA on the query and value projections of a Llama with random weights. The defaults are those of Llama 2 7B. */
export default defineTraining({
  parameters: z.object({
    layers: z.int().min(1).default(32),
    heads: z.int().min(1).default(32),
    hiddenSize: z.int().min(2).default(4096),
    intermediateSize: z.int().min(1).default(11_008),
    vocabularySize: z.int().min(2).default(32_000),
    sequenceLength: z.int().min(2).default(2048),
  }),
  model: (tf, { layers, heads, hiddenSize, intermediateSize, vocabularySize, sequenceLength }) =>
    fromConfig({
      model_type: 'llama',
      num_hidden_layers: layers,
      num_attention_heads: heads,
      hidden_size: hiddenSize,
      intermediate_size: intermediateSize,
      vocab_size: vocabularySize,
      max_position_embeddings: sequenceLength,
    }).build(tf, { sequenceLength, lora: { rank: 16 } }),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'adamw', learningRate: 2e-4 }),
  data: ({ parameters, seed }) => syntheticTokens(parameters, seed),
});
