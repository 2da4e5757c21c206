import { z } from 'zod';
import { defineArchitecture, depth, only, positive, size, width } from './architecture.ts';
import {
  decoder,
  decoderConfig,
  layerTypes,
  oneTypePerLayer,
  type SelfAttentionOptions,
  selfAttention,
} from './decoder.ts';
import { activation } from './modules.ts';
import { ropeParameters } from './rope.ts';

const { shape } = decoderConfig;

const gemmaConfig = decoderConfig.extend({
  vocab_size: size.default(262_208),
  hidden_size: width.default(2304),
  intermediate_size: shape.intermediate_size.unwrap().default(9216),
  num_hidden_layers: depth.default(26),
  num_attention_heads: width.default(8),
  num_key_value_heads: width.default(4),
  head_dim: shape.head_dim.unwrap().default(256),
  max_position_embeddings: size.default(131_072),
  hidden_activation: activation.default('gelu_pytorch_tanh'),
  tie_word_embeddings: z.boolean().default(true),
  query_pre_attn_scalar: positive.default(256),
  sliding_window: size.default(4096),
  sliding_window_pattern: size.default(6),
  layer_types: layerTypes,
  rope_parameters: z
    .strictObject({ full_attention: ropeParameters.optional(), sliding_attention: ropeParameters.optional() })
    .optional(),
  rope_theta: positive.default(1_000_000),
  rope_local_base_freq: positive.default(10_000),
  use_bidirectional_attention: only(false),
});

/**
 * The text models of Gemma 3 (Gemma Team, 2025). Unlike Llama, Gemma scales the embeddings, and normalizes queries,
 * keys and the outputs of attention and the MLP. Five of every six layers use sliding-window attention.
 */
defineArchitecture({
  modelType: 'gemma3_text',
  classes: { languageModel: 'Gemma3ForCausalLM' },
  config: gemmaConfig.refine(...oneTypePerLayer),

  build(nn, config, task) {
    const norm = { epsilon: config.rms_norm_eps, zeroCentered: true };
    const options = { qkNorm: norm, scale: config.query_pre_attn_scalar ** -0.5 };
    const llama = { ...config, rope_parameters: undefined, hidden_act: config.hidden_activation };
    return decoder(nn, llama, task, {
      afterEmbedding: [nn.multiplyBy(Math.sqrt(config.hidden_size))],
      norm: (name) => nn.rmsNorm(name, norm),
      attention: (path, layer) =>
        selfAttention(nn, llama, `${path}.self_attn`, { ...options, ...windowAndRopeOf(config, layer) }),
      normNames: {
        attention: ['input_layernorm', 'post_attention_layernorm'],
        mlp: ['pre_feedforward_layernorm', 'post_feedforward_layernorm'],
      },
    });
  },
});

function windowAndRopeOf(config: z.output<typeof gemmaConfig>, layer: number): SelfAttentionOptions {
  const { layer_types: types, rope_parameters: { full_attention, sliding_attention } = {} } = config;
  if (types === undefined ? (layer + 1) % config.sliding_window_pattern > 0 : types[layer] === 'sliding_attention') {
    const rope = { rope_type: 'default' as const, rope_theta: config.rope_local_base_freq, ...sliding_attention };
    return { slidingWindow: config.sliding_window, rope };
  }
  const theta = full_attention?.rope_theta ?? config.rope_theta;
  return { rope: { rope_type: 'default', rope_theta: theta, ...(config.rope_scaling ?? full_attention) } };
}
