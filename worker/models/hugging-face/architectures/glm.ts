import { z } from 'zod';
import { defineArchitecture, depth, positive, size, width } from './architecture.ts';
import { decoder, decoderConfig, fusedGatedMlp, selfAttention } from './decoder.ts';
import { extendedRopeParameters, rotaryShare } from './rope.ts';

const { shape } = decoderConfig;

/** The dense GLM-4-0414 (GLM Team, 2025): Llama with partial RoPE, and extra norms after the attention and the MLP. */
defineArchitecture({
  modelType: 'glm4',
  classes: { languageModel: 'Glm4ForCausalLM' },
  config: decoderConfig.extend({
    vocab_size: size.default(151_552),
    intermediate_size: shape.intermediate_size.unwrap().default(13_696),
    num_hidden_layers: depth.default(40),
    num_key_value_heads: width.default(2),
    head_dim: shape.head_dim.unwrap().default(128),
    hidden_act: z.literal('silu').default('silu'),
    max_position_embeddings: size.default(131_072),
    rms_norm_eps: positive.default(1.5625e-7),
    attention_bias: z.boolean().default(true),
    rope_parameters: extendedRopeParameters.optional(),
    rope_scaling: extendedRopeParameters.optional(),
    partial_rotary_factor: rotaryShare.default(0.5),
  }),
  build: (nn, config, task) =>
    decoder(nn, config, task, {
      attention: (path) =>
        selfAttention(nn, config, `${path}.self_attn`, { useOutputBias: false, interleavedRope: true }),
      mlp: (path) => fusedGatedMlp(nn, config, `${path}.mlp`),
      normNames: {
        attention: ['input_layernorm', 'post_self_attn_layernorm'],
        mlp: ['post_attention_layernorm', 'post_mlp_layernorm'],
      },
    }),
});
