import {
  decoder,
  decoderConfig,
  defineArchitecture,
  loadBalancingConfig,
  mixtureOfExperts,
  selfAttention,
} from 'hayate';
import { z } from 'zod';

/** Mixtral is Mistral with experts in every layer. */
export default defineArchitecture({
  modelType: 'mixtral',
  classes: { languageModel: 'MixtralForCausalLM' },
  config: decoderConfig.extend({
    ...loadBalancingConfig,
    num_local_experts: z.int(),
    num_experts_per_tok: z.int(),
    sliding_window: z.int().optional(),
    router_jitter_noise: z.literal(0).optional(),
  }),
  // Mixtral's weight files use older names than its modules in transformers.
  savedKey: (name) =>
    name
      .replace('.mlp.', '.block_sparse_moe.')
      .replace('gate_proj.weight', 'w1.weight')
      .replace('down_proj.weight', 'w2.weight')
      .replace('up_proj.weight', 'w3.weight'),
  build(nn, config, task) {
    const { num_local_experts: numExperts, num_experts_per_tok: topK, intermediate_size: units } = config;
    return decoder(nn, config, task, {
      attention: (path) => selfAttention(nn, config, `${path}.self_attn`, { slidingWindow: config.sliding_window }),
      mlp: (path) => mixtureOfExperts(nn, config, `${path}.mlp`, { numExperts, topK, units }),
    });
  },
});
