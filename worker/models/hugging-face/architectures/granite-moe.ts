import { defineArchitecture } from './architecture.ts';
import { expertCount, loadBalancingConfig, mixtureOfExperts } from './experts.ts';
import { graniteConfig, graniteDecoder } from './granite.ts';

/** Granite 3 with experts (Granite Team, 2024): the dense Granite with experts in every layer. */
defineArchitecture({
  modelType: 'granitemoe',
  classes: { languageModel: 'GraniteMoeForCausalLM' },
  config: graniteConfig.extend({
    ...loadBalancingConfig,
    num_local_experts: expertCount.default(8),
    num_experts_per_tok: expertCount.default(2),
  }),
  savedKey: (name) =>
    name
      .replace(/experts\.gate_up_proj$/, 'input_linear.weight')
      .replace(/experts\.down_proj$/, 'output_linear.weight')
      .replace(/router\.weight$/, 'router.layer.weight'),

  build(nn, config, task) {
    const { num_local_experts: numExperts, num_experts_per_tok: topK, intermediate_size: units } = config;
    // The softmax of the top logits equals the top probabilities divided by their sum.
    const experts = { numExperts, topK, units, router: 'router' };
    const mlp = (path: string) => mixtureOfExperts(nn, config, `${path}.block_sparse_moe`, experts);
    return graniteDecoder(nn, config, task, { mlp });
  },
});
