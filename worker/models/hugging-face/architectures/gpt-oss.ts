import { z } from 'zod';
import { defineArchitecture, depth, positive, size, width } from './architecture.ts';
import { decoder, decoderConfig, layerTypes, oneTypePerLayer, selfAttention } from './decoder.ts';
import { expertCount, loadBalancingConfig, mixtureOfExperts } from './experts.ts';
import { ropeParameters } from './rope.ts';

const yarn = { rope_type: 'yarn', factor: 32, truncate: false, original_max_position_embeddings: 4096 };

/** gpt-oss (OpenAI, 2025): attention with sinks, a sliding window in every other layer, and experts with biases. */
defineArchitecture({
  modelType: 'gpt_oss',
  classes: { languageModel: 'GptOssForCausalLM' },
  config: decoderConfig
    .extend({
      ...loadBalancingConfig,
      vocab_size: size.default(201_088),
      hidden_size: width.default(2880),
      intermediate_size: width.default(2880),
      num_hidden_layers: depth.default(36),
      num_attention_heads: width.default(64),
      num_key_value_heads: width.default(8),
      head_dim: size.max(4096).default(64),
      max_position_embeddings: size.default(131_072),
      rms_norm_eps: positive.default(1e-5),
      attention_bias: z.boolean().default(true),
      rope_theta: positive.default(150_000),
      rope_parameters: ropeParameters.prefault(yarn),
      sliding_window: size.default(128),
      layer_types: layerTypes,
      num_local_experts: expertCount.default(128),
      num_experts_per_tok: expertCount.default(4),
      swiglu_alpha: positive.default(1.702),
      swiglu_limit: positive.default(7),
    })
    .refine(...oneTypePerLayer),
  unusedSettings: /^(experts_per_token|initial_context_length|hidden_act)$/,

  build(nn, config, task) {
    const hasWindow = (layer: number) =>
      config.layer_types === undefined ? layer % 2 === 0 : config.layer_types[layer] === 'sliding_attention';
    const experts = {
      numExperts: config.num_local_experts,
      topK: config.num_experts_per_tok,
      units: config.intermediate_size,
      router: 'router',
      useBias: true,
      clampedSwiGlu: { alpha: config.swiglu_alpha, limit: config.swiglu_limit },
      isTransposed: true,
    };
    return decoder(nn, config, task, {
      attention: (path, layer) => {
        const slidingWindow = hasWindow(layer) ? config.sliding_window : undefined;
        return selfAttention(nn, config, `${path}.self_attn`, { useSinks: true, slidingWindow });
      },
      mlp: (path) => mixtureOfExperts(nn, config, `${path}.mlp`, experts),
    });
  },
});
