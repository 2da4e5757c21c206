import { z } from 'zod';
import { applyLayers } from '../../../program/layers.ts';
import { defineArchitecture, depth, only, positive, probability, size, width } from './architecture.ts';
import { decoder, decoderConfig, fusedGatedMlp, gatedMlp, ropeOfConfig, selfAttention } from './decoder.ts';
import { extendedRopeParameters, rotaryShare } from './rope.ts';

const { shape } = decoderConfig;

/** Llama 1 to 3 (Touvron et al., 2023) and SmolLM2. */
defineArchitecture({
  modelType: 'llama',
  classes: { languageModel: 'LlamaForCausalLM' },
  config: decoderConfig.extend({ mlp_bias: z.boolean().default(false), rope_interleaved: only(false) }),
  unusedSettings: /^(is_llama_config|pretraining_tp)$/,
  build: (nn, config, task) =>
    decoder(nn, config, task, { mlp: (path) => gatedMlp(nn, config, `${path}.mlp`, { useBias: config.mlp_bias }) }),
});

const mistralConfig = decoderConfig.extend({
  intermediate_size: shape.intermediate_size.unwrap().default(14_336),
  num_key_value_heads: width.nullable().default(8),
  max_position_embeddings: size.default(131_072),
  sliding_window: size.nullable().default(4096),
});

/** Mistral (Jiang et al., 2023): Llama with a sliding window in every layer. */
const mistral = defineArchitecture({
  modelType: 'mistral',
  classes: { languageModel: 'MistralForCausalLM' },
  config: mistralConfig,
  unusedSettings: /^pretraining_tp$/,

  build(nn, config, task) {
    const { llama_4_scaling_beta: beta, original_max_position_embeddings: period } = ropeOfConfig(config);
    const temperature = beta ? { beta, period: period ?? config.max_position_embeddings } : undefined;
    const options = { useBias: false, slidingWindow: config.sliding_window ?? undefined, temperature };
    return decoder(nn, config, task, { attention: (path) => selfAttention(nn, config, `${path}.self_attn`, options) });
  },
});

/** Ministral 3 (Mistral AI, 2025): like Mistral, but scales up queries at positions past the pretraining length. */
defineArchitecture({
  ...mistral,
  modelType: 'ministral3',
  classes: { languageModel: 'Ministral3ForCausalLM' },
  config: mistralConfig.extend({
    vocab_size: size.default(131_072),
    num_hidden_layers: depth.default(34),
    head_dim: shape.head_dim.unwrap().default(128),
    max_position_embeddings: size.default(262_144),
    rms_norm_eps: positive.default(1e-5),
    sliding_window: size.nullable().default(null),
    rope_parameters: extendedRopeParameters.prefault({
      rope_type: 'yarn',
      rope_theta: 1_000_000,
      factor: 16,
      original_max_position_embeddings: 16_384,
      attention_factor: 1,
      llama_4_scaling_beta: 0.1,
    }),
  }),
});

/** Phi-3 and Phi-4 (Abdin et al., 2024): Mistral with fused projections and optional partial rotary embeddings. */
defineArchitecture({
  modelType: 'phi3',
  classes: { languageModel: 'Phi3ForCausalLM' },
  config: decoderConfig.extend({
    vocab_size: size.default(32_064),
    hidden_size: width.default(3072),
    intermediate_size: shape.intermediate_size.unwrap().default(8192),
    hidden_act: z.literal('silu').default('silu'),
    max_position_embeddings: size.default(4096),
    original_max_position_embeddings: size.default(4096),
    rms_norm_eps: positive.default(1e-5),
    resid_pdrop: probability.default(0),
    sliding_window: size.optional(),
    rope_parameters: extendedRopeParameters.optional(),
    rope_scaling: extendedRopeParameters.optional(),
    partial_rotary_factor: rotaryShare.default(1),
    mlp_bias: only(false),
    lm_head_bias: only(false),
  }),
  unusedSettings: /^(auto_map|embd_pdrop|full_attn_mod|interpolate_factor)$/,
  loraTargets: ['qkv_proj'],

  build(nn, config, task) {
    const { original_max_position_embeddings, resid_pdrop } = config;
    const rope = { ...ropeOfConfig(config), original_max_position_embeddings };
    const options = { fused: true, useBias: false, slidingWindow: config.sliding_window, rope };
    return decoder(nn, config, task, {
      attention: (path) => (x) =>
        applyLayers(x, selfAttention(nn, config, `${path}.self_attn`, options), nn.dropout(resid_pdrop)),
      mlp: (path) => (x) => applyLayers(x, fusedGatedMlp(nn, config, `${path}.mlp`), nn.dropout(resid_pdrop)),
    });
  },
});
