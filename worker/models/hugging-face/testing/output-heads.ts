import { generator } from '../../../engine/random.ts';
import type { TrainingProgram } from '../../../program/define.ts';
import type { LoraConfig } from '../architectures/lora-targets.ts';
import { buildModel } from '../build-model.ts';
import { type Json, parseConfig } from '../config.ts';
import { withOverrides } from '../overrides.ts';

interface OutputHead {
  lora: LoraConfig;
  /** The ids of `addedTokens`. */
  tokenIds: number[];
  overrides?: Json;
}

const untied = { tie_word_embeddings: false };
const allLinear = { rank: 2, targetModules: 'all-linear' } as const;

/**
 * The output heads of LoRA jobs. Except in the frozen head, the logits are a sum of two matmuls. A head is tied only if
 * the model's config says so.
 */
export const outputHeads = {
  'a frozen head': { lora: allLinear, tokenIds: [] },
  'trained rows of a tied head': { lora: allLinear, tokenIds: [4, 1] },
  'trained rows of an untied head': { lora: allLinear, tokenIds: [4, 1], overrides: untied },
  'LoRA on a tied lm_head': { lora: { rank: 2, targetModules: ['lm_head'] }, tokenIds: [] },
  'LoRA with dropout on an untied lm_head': {
    lora: { rank: 2, dropout: 0.25, targetModules: ['q_proj', 'lm_head'] },
    tokenIds: [],
    overrides: untied,
  },
} satisfies Record<string, OutputHead>;
export type OutputHeadName = keyof typeof outputHeads;

/** Trains a model with random weights. The optimizer is SGD, so equal weights imply equal gradients. */
export function programWithHead(name: OutputHeadName, config: Json, sequenceLength: number): TrainingProgram {
  const { lora, tokenIds, overrides = {} }: OutputHead = outputHeads[name];
  const parsed = parseConfig(name, withOverrides(config, overrides));
  const origin = { source: undefined, files: {}, trainableTokens: { embedding: tokenIds, head: tokenIds } };
  const tokens = (numSamples: number) => {
    const random = generator(numSamples);
    const x = Int32Array.from({ length: numSamples * sequenceLength }, () => random() * 9);
    return { numSamples, x, y: x.map((token) => (token % 3 === 0 ? -100 : token % 5)) };
  };
  return {
    model: (tf) => buildModel(tf, parsed, origin, { sequenceLength, lora }),
    loss: 'sparseSoftmaxCrossEntropy',
    optimizer: () => ({ kind: 'sgd', learningRate: 0.5 }),
    data: () => tokens(36),
    validation: { data: () => tokens(7), metrics: ['accuracy'] },
  };
}

export const tinyLlama = {
  model_type: 'llama',
  vocab_size: 509,
  hidden_size: 8,
  intermediate_size: 12,
  num_hidden_layers: 1,
  num_attention_heads: 2,
  max_position_embeddings: 8192,
  tie_word_embeddings: true,
  initializer_range: 0.3,
};
