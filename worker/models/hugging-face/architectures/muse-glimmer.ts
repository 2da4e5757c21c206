import { z } from 'zod';
import { applyLayers, rmsNormalization } from '../../../program/layers.ts';
import { defineArchitecture, depth, positive, size, width } from './architecture.ts';
import { decoder, decoderConfig, gatedMlp, layerTypes, onePerLayer, oneTypePerLayer, ropeOfConfig } from './decoder.ts';
import { activation, type Module, type Modules } from './modules.ts';
import { rotaryOf } from './rope.ts';

const { shape } = decoderConfig;

const glimmerConfig = decoderConfig.extend({
  vocab_size: size.default(202_048),
  hidden_size: width.default(6656),
  intermediate_size: shape.intermediate_size.unwrap().default(19_968),
  num_hidden_layers: depth.default(52),
  num_key_value_heads: width.default(2),
  head_dim: shape.head_dim.unwrap().default(128),
  max_position_embeddings: size.default(131_072),
  hidden_activation: activation.default('silu'),
  rms_norm_eps: positive.default(1e-5),
  post_norm_eps: positive.default(1e-8),
  sliding_window: size.default(2048),
  layer_types: layerTypes,
  layer_rope_theta: z.array(z.number().min(0)).max(256).optional(),
  qk_scale_factor: positive.default(3.87),
  output_multiplier: positive.default(26 ** -0.5),
  final_logit_softcapping: positive.default(20),
});
type Config = z.output<typeof glimmerConfig>;

/**
 * The text model of Muse Glimmer (Meta, 2026): Gemma 3 with normalized embeddings, gated attention, and no rotary
 * embeddings in the layers with full attention.
 */
defineArchitecture({
  modelType: 'muse_glimmer_text',
  // Use the multimodal class, because transformers has no text-only class with a language modeling head.
  classes: { languageModel: 'MuseGlimmerForConditionalGeneration', classifier: false },
  config: glimmerConfig.refine(...oneTypePerLayer).refine(...onePerLayer('layer_rope_theta')),
  hasNormalizedEmbedding: true,

  build(nn, config, task) {
    const { rms_norm_eps: epsilon, final_logit_softcapping: cap } = config;
    const norm = (name: string) => {
      if (name === `${task.backbone}.norm`) return nn.rmsNorm(name, { epsilon });
      return nn.rmsNorm(name, {
        epsilon: name.includes('.post_') ? config.post_norm_eps : epsilon,
        zeroCentered: true,
      });
    };
    return decoder(nn, config, task, {
      afterEmbedding: [rmsNormalization({ epsilon, useScale: false })],
      norm,
      attention: (path, layer) => gatedAttention(nn, config, `${path}.self_attn`, layer),
      mlp: (path) => gatedMlp(nn, { ...config, hidden_act: config.hidden_activation }, `${path}.mlp`),
      normNames: {
        attention: ['input_layernorm', 'post_attention_layernorm'],
        mlp: ['pre_feedforward_layernorm', 'post_feedforward_layernorm'],
      },
      afterHead: [nn.multiplyBy(config.output_multiplier / cap), nn.activation('tanh'), nn.multiplyBy(cap)],
    });
  },
});

function gatedAttention(nn: Modules, config: Config, name: string, layer: number): Module {
  const { num_attention_heads: heads, num_key_value_heads: keyHeads, head_dim: headDim } = config;
  const isLocalByDefault = (config.num_hidden_layers - 1 - layer) % 4 > 0;
  const slides = config.layer_types ? config.layer_types[layer] === 'sliding_attention' : isLocalByDefault;
  // As in transformers, `layer_rope_theta` only turns RoPE on or off. Theta itself comes from `rope_parameters`.
  const rotates = config.layer_rope_theta ? config.layer_rope_theta[layer]! > 0 : isLocalByDefault;
  const linear = (module: string, units: number, useBias = config.attention_bias) =>
    nn.linear(`${name}.${module}`, units, { useBias });
  const norm = () => rmsNormalization({ epsilon: config.rms_norm_eps, useScale: false });
  return (x) => {
    const length = x.shape[1]!;
    const project = (module: string, count: number) =>
      applyLayers(x, linear(module, count * headDim), nn.tf.layers.reshape({ targetShape: [length, count, headDim] }));
    const queries = applyLayers(project('q_proj', heads), norm());
    const keys = applyLayers(project('k_proj', keyHeads), norm());
    const sizes = { headDim, length, maxLength: config.max_position_embeddings };
    const attended = nn.causalAttention(name, [queries, keys, project('v_proj', keyHeads)], {
      scale: config.qk_scale_factor / Math.sqrt(headDim),
      ...(rotates && { rotary: rotaryOf(ropeOfConfig(config), sizes) }),
      slidingWindow: slides ? config.sliding_window : undefined,
      dropout: config.attention_dropout,
    });
    const sigmoid = nn.tf.layers.activation({ activation: 'sigmoid' });
    const gate = applyLayers(x, linear('gate_proj', heads * headDim, false), sigmoid);
    return applyLayers([attended, gate], nn.tf.layers.multiply(), linear('o_proj', config.hidden_size));
  };
}
