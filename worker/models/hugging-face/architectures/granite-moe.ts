import type { z } from 'zod';
import { defineArchitecture } from './architecture.ts';
import { expertCount, loadBalancingConfig, mixtureOfExperts } from './experts.ts';
import { graniteConfig, graniteDecoder } from './granite.ts';
import type { Module, Modules } from './modules.ts';

export const graniteMoeConfig = graniteConfig.extend({
  ...loadBalancingConfig,
  num_local_experts: expertCount.default(8),
  num_experts_per_tok: expertCount.default(2),
});

export const graniteMoeKey = (name: string) =>
  name
    .replace(/experts\.gate_up_proj$/, 'input_linear.weight')
    .replace(/experts\.down_proj$/, 'output_linear.weight')
    .replace(/router\.weight$/, 'router.layer.weight');

/** Granite 3 MoE (Granite Team, 2024): the Granite decoder with a mixture of experts as the MLP of every layer. */
defineArchitecture({
  modelType: 'granitemoe',
  classes: { languageModel: 'GraniteMoeForCausalLM', classifier: false },
  config: graniteMoeConfig,
  savedKey: graniteMoeKey,
  build: (nn, config, task) => graniteDecoder(nn, config, task, { mlp: (path) => graniteExperts(nn, config, path) }),
});

export function graniteExperts(nn: Modules, config: z.output<typeof graniteMoeConfig>, path: string): Module {
  const { num_local_experts: numExperts, num_experts_per_tok: topK, intermediate_size: units } = config;
  // Granite selects the top k experts and then applies softmax. The default routing applies softmax first, selects the
  // top k and renormalizes. Both give the same result, so use the default.
  return mixtureOfExperts(nn, config, `${path}.block_sparse_moe`, { numExperts, topK, units, router: 'router' });
}
