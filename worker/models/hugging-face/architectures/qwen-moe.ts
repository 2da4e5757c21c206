import { z } from 'zod';
import { defineArchitecture, depth, only, size, width } from './architecture.ts';
import { decoder, decoderConfig, gatedMlp, oneTypePerLayer, selfAttention } from './decoder.ts';
import { expertCount, loadBalancingConfig, type MixtureOfExpertsOptions, mixtureOfExperts } from './experts.ts';
import { qwen35Blocks, qwen35Config, qwen35Settings } from './qwen.ts';

/** The settings that give some layers an MLP in place of experts. */
export const denseLayersConfig = {
  decoder_sparse_step: size.default(1),
  mlp_only_layers: z.array(z.int()).max(256).default([]),
};

export const isDenseLayer = (config: z.output<z.ZodObject<typeof denseLayersConfig>>, layer: number) =>
  config.mlp_only_layers.includes(layer) || (layer + 1) % config.decoder_sparse_step > 0;

/** Qwen3 MoE (Yang et al., 2025). Some layers may have a dense MLP instead of experts. */
defineArchitecture({
  modelType: 'qwen3_moe',
  classes: { languageModel: 'Qwen3MoeForCausalLM' },
  config: decoderConfig.extend({
    ...loadBalancingConfig,
    vocab_size: size.default(151_936),
    hidden_size: width.default(2048),
    intermediate_size: decoderConfig.shape.intermediate_size.unwrap().default(6144),
    num_hidden_layers: depth.default(24),
    num_key_value_heads: width.default(4),
    max_position_embeddings: size.default(32_768),
    use_sliding_window: z.boolean().default(false),
    sliding_window: size.nullable().default(4096),
    num_experts: expertCount.default(128),
    // transformers 5 writes `num_experts` to config.json as `num_local_experts`.
    num_local_experts: expertCount.optional(),
    num_experts_per_tok: expertCount.default(8),
    moe_intermediate_size: width.default(768),
    norm_topk_prob: z.boolean().default(false),
    ...denseLayersConfig,
    shared_expert_intermediate_size: only(0),
    qkv_bias: only(false),
    use_qk_norm: only(true),
  }),
  unusedSettings: /^max_window_layers$/,

  build(nn, config, task) {
    const slidingWindow = config.use_sliding_window ? (config.sliding_window ?? undefined) : undefined;
    const attention = { qkNorm: { epsilon: config.rms_norm_eps }, slidingWindow };
    const experts = {
      numExperts: config.num_local_experts ?? config.num_experts,
      topK: config.num_experts_per_tok,
      units: config.moe_intermediate_size,
      normalize: config.norm_topk_prob,
    };
    return decoder(nn, config, task, {
      attention: (path) => selfAttention(nn, config, `${path}.self_attn`, attention),
      mlp: (path, layer) =>
        isDenseLayer(config, layer)
          ? gatedMlp(nn, config, `${path}.mlp`)
          : mixtureOfExperts(nn, config, `${path}.mlp`, experts),
    });
  },
});

export const qwen35MoeConfig = qwen35Config.extend({
  ...loadBalancingConfig,
  hidden_size: width.default(2048),
  num_hidden_layers: depth.default(40),
  num_key_value_heads: width.default(2),
  num_experts: expertCount.default(256),
  num_experts_per_tok: expertCount.default(8),
  moe_intermediate_size: width.default(512),
  shared_expert_intermediate_size: width.default(512),
});

export const qwen35Experts = (config: z.output<typeof qwen35MoeConfig>): MixtureOfExpertsOptions => ({
  numExperts: config.num_experts,
  topK: config.num_experts_per_tok,
  units: config.moe_intermediate_size,
  shared: { name: 'shared_expert', units: config.shared_expert_intermediate_size, gate: 'shared_expert_gate' },
});

/** The text models of Qwen3.5 MoE (Qwen Team, 2026). Each layer has routed experts and one gated shared expert. */
defineArchitecture({
  modelType: 'qwen3_5_moe_text',
  classes: { languageModel: 'Qwen3_5MoeForCausalLM', classifier: false },
  config: qwen35MoeConfig.extend({ norm_topk_prob: only(true) }).refine(...oneTypePerLayer),
  ...qwen35Settings,
  build: (nn, config, task) =>
    decoder(nn, config, task, {
      ...qwen35Blocks(nn, config),
      mlp: (path) => mixtureOfExperts(nn, config, `${path}.mlp`, qwen35Experts(config)),
    }),
});
