import { applyLayers } from '../../../program/layers.ts';
import { defineArchitecture, positive } from './architecture.ts';
import { decoder, decoderConfig, selfAttention } from './decoder.ts';
import { expertCount, loadBalancingConfig, mixtureOfExperts } from './experts.ts';
import type { Module } from './modules.ts';

/** Granite 3 with experts (Granite Team, 2024): Llama with experts in every layer, and four constant multipliers. */
defineArchitecture({
  modelType: 'granitemoe',
  classes: { languageModel: 'GraniteMoeForCausalLM' },
  config: decoderConfig.extend({
    ...loadBalancingConfig,
    num_local_experts: expertCount.default(8),
    num_experts_per_tok: expertCount.default(2),
    embedding_multiplier: positive.default(1),
    attention_multiplier: positive.default(1),
    residual_multiplier: positive.default(1),
    logits_scaling: positive.default(1),
  }),
  savedKey: (name) =>
    name
      .replace(/experts\.gate_up_proj$/, 'input_linear.weight')
      .replace(/experts\.down_proj$/, 'output_linear.weight')
      .replace(/router\.weight$/, 'router.layer.weight'),

  build(nn, config, task) {
    const { num_local_experts: numExperts, num_experts_per_tok: topK, intermediate_size: units } = config;
    const scaled =
      (branch: Module): Module =>
      (x) =>
        applyLayers(x, branch, nn.multiplyBy(config.residual_multiplier));
    // The softmax of the top logits equals the top probabilities divided by their sum.
    const experts = { numExperts, topK, units, router: 'router' };
    return decoder(nn, config, task, {
      afterEmbedding: [nn.multiplyBy(config.embedding_multiplier)],
      attention: (path) =>
        scaled(selfAttention(nn, config, `${path}.self_attn`, { scale: config.attention_multiplier })),
      mlp: (path) => scaled(mixtureOfExperts(nn, config, `${path}.block_sparse_moe`, experts)),
      afterHead: [nn.multiplyBy(1 / config.logits_scaling)],
    });
  },
});
