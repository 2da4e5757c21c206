import { z } from 'zod';
import { defineArchitecture, depth, positive, size, width } from './architecture.ts';
import { decoder, decoderConfig, gatedMlp, selfAttention } from './decoder.ts';
import { expertCount, loadBalancingConfig, type MixtureOfExpertsOptions, mixtureOfExperts } from './experts.ts';
import { extendedRopeParameters, rotaryShare } from './rope.ts';

export const glmExpertsConfig = {
  ...loadBalancingConfig,
  n_routed_experts: expertCount.default(128),
  n_shared_experts: size.max(16).default(1),
  num_experts_per_tok: expertCount.default(8),
  moe_intermediate_size: width.default(1408),
  norm_topk_prob: z.boolean().default(true),
  routed_scaling_factor: positive.default(1),
  n_group: expertCount.default(1),
  topk_group: expertCount.default(1),
  num_nextn_predict_layers: z.int().min(0).max(16).optional(),
  num_mtp_layers: z.int().min(0).max(16).default(1),
};
type ExpertsConfig = z.output<z.ZodObject<typeof glmExpertsConfig>> & { num_hidden_layers: number };

export const glmExperts = (config: ExpertsConfig): MixtureOfExpertsOptions => ({
  numExperts: config.n_routed_experts,
  topK: config.num_experts_per_tok,
  units: config.moe_intermediate_size,
  scoring: 'sigmoid',
  useSelectionBias: true,
  groups: { count: config.n_group, topK: config.topk_group },
  normalize: config.norm_topk_prob,
  scale: config.routed_scaling_factor,
  shared: { name: 'shared_experts', units: config.n_shared_experts * config.moe_intermediate_size },
});

/** The names of the multi-token prediction layers, which are numbered after the regular decoder layers. */
export function predictionLayers(config: ExpertsConfig): string[] {
  const length = config.num_nextn_predict_layers ?? config.num_mtp_layers;
  return Array.from({ length }, (_, at) => `layers.${config.num_hidden_layers + at}`);
}

/**
 * GLM-4.5 (Zeng et al., 2025) is Llama with partial rotary embeddings. After a few dense layers, it uses DeepSeek-V3's
 * mixture of experts, which has sigmoid scores, a frozen bias for expert selection, and shared experts.
 */
defineArchitecture({
  modelType: 'glm4_moe',
  classes: { languageModel: 'Glm4MoeForCausalLM', classifier: false },
  config: decoderConfig.extend({
    ...glmExpertsConfig,
    vocab_size: size.default(151_552),
    intermediate_size: decoderConfig.shape.intermediate_size.unwrap().default(10_944),
    num_hidden_layers: depth.default(46),
    num_attention_heads: width.default(96),
    num_key_value_heads: width.default(8),
    max_position_embeddings: size.default(131_072),
    rms_norm_eps: positive.default(1e-5),
    rope_parameters: extendedRopeParameters.optional(),
    rope_scaling: extendedRopeParameters.optional(),
    partial_rotary_factor: rotaryShare.default(0.5),
    use_qk_norm: z.boolean().default(false),
    first_k_dense_replace: z.int().min(0).default(1),
  }),
  unusedModules: predictionLayers,

  build(nn, config, task) {
    const qkNorm = config.use_qk_norm ? { epsilon: config.rms_norm_eps } : undefined;
    return decoder(nn, config, task, {
      attention: (path) => selfAttention(nn, config, `${path}.self_attn`, { qkNorm, useOutputBias: false }),
      mlp: (path, layer) =>
        layer < config.first_k_dense_replace
          ? gatedMlp(nn, config, `${path}.mlp`)
          : mixtureOfExperts(nn, config, `${path}.mlp`, glmExperts(config)),
    });
  },
});
