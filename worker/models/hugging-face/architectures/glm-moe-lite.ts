import { z } from 'zod';
import { applyLayers, type SymbolicTensor, split } from '../../../program/layers.ts';
import { defineArchitecture, depth, only, positive, size, width } from './architecture.ts';
import { decoder, decoderConfig, gatedMlp, onePerLayer, ropeOfConfig } from './decoder.ts';
import { expertCount, mixtureOfExperts } from './experts.ts';
import { glmExperts, glmExpertsConfig, predictionLayers } from './glm-moe.ts';
import type { Module, Modules } from './modules.ts';
import { rotaryOf, yarnGain } from './rope.ts';

const headDim = decoderConfig.shape.head_dim.unwrap();

const liteConfig = decoderConfig.extend({
  ...glmExpertsConfig,
  vocab_size: size.default(154_880),
  hidden_size: width.default(2048),
  intermediate_size: decoderConfig.shape.intermediate_size.unwrap().default(10_240),
  num_hidden_layers: depth.default(47),
  num_attention_heads: width.default(20),
  num_key_value_heads: width.default(20),
  max_position_embeddings: size.default(202_752),
  rms_norm_eps: positive.default(1e-5),
  q_lora_rank: width.nullable().default(768),
  kv_lora_rank: width.default(512),
  qk_nope_head_dim: headDim.default(192),
  qk_rope_head_dim: headDim.multipleOf(2).default(64),
  v_head_dim: headDim.default(256),
  rope_interleave: z.boolean().default(true),
  mlp_layer_types: z
    .array(z.enum(['dense', 'sparse']))
    .max(256)
    .optional(),
  n_routed_experts: expertCount.default(64),
  num_experts_per_tok: expertCount.default(4),
  moe_intermediate_size: width.default(1536),
  routed_scaling_factor: positive.default(1.8),
  topk_method: only('noaux_tc'),
});
type Config = z.output<typeof liteConfig>;

/** GLM-4.7-Flash (GLM Team, 2026): the experts of GLM-4.5, with the latent attention of DeepSeek-V2. */
defineArchitecture({
  modelType: 'glm4_moe_lite',
  classes: { languageModel: 'Glm4MoeLiteForCausalLM', classifier: false },
  config: liteConfig
    .refine(...onePerLayer('mlp_layer_types'))
    .refine((config) => config.num_key_value_heads === config.num_attention_heads, {
      path: ['num_key_value_heads'],
      error: 'latent attention needs as many as num_attention_heads',
    })
    .refine((config) => (config.head_dim ?? config.qk_rope_head_dim) === config.qk_rope_head_dim, {
      path: ['head_dim'],
      error: 'it is another name for qk_rope_head_dim, and must equal it',
    }),
  unusedSettings: /^(first_k_dense_replace|pretraining_tp|qk_head_dim)$/,
  unusedModules: predictionLayers,
  loraTargets: ['q_b_proj', 'kv_b_proj'],

  build(nn, config, task) {
    const isDense = (layer: number) => (config.mlp_layer_types ? config.mlp_layer_types[layer] === 'dense' : layer < 1);
    return decoder(nn, config, task, {
      attention: (path) => latentAttention(nn, config, `${path}.self_attn`),
      mlp: (path, layer) =>
        isDense(layer)
          ? gatedMlp(nn, config, `${path}.mlp`)
          : mixtureOfExperts(nn, config, `${path}.mlp`, glmExperts(config)),
    });
  },
});

/** Multi-head latent attention (MLA). Queries and key-value pairs are projected from two separate low-rank vectors. */
function latentAttention(nn: Modules, config: Config, name: string): Module {
  const { num_attention_heads: heads, qk_nope_head_dim: ownKeyDim, qk_rope_head_dim: ropeDim } = config;
  const { q_lora_rank: queryRank, kv_lora_rank: keyRank, attention_bias: hasBias } = config;
  const linear = (module: string, units: number, useBias = false) => nn.linear(`${name}.${module}`, units, { useBias });
  // Use a fixed epsilon, because transformers ignores rms_norm_eps for q_a_layernorm and kv_a_layernorm.
  const norm = (module: string) => nn.rmsNorm(`${name}.${module}`, { epsilon: 1e-6 });
  const rope = ropeOfConfig(config);
  const gain = rope.rope_type === 'yarn' ? yarnGain(rope.factor, rope.mscale_all_dim ?? 0) : 1;
  return (x) => {
    const length = x.shape[1]!;
    const toHeads = (module: string, features: number) => [
      linear(module, heads * features),
      nn.tf.layers.reshape({ targetShape: [length, heads, features] }),
    ];
    const toQueries =
      queryRank === null
        ? toHeads('q_proj', ownKeyDim + ropeDim)
        : [linear('q_a_proj', queryRank, hasBias), norm('q_a_layernorm'), ...toHeads('q_b_proj', ownKeyDim + ropeDim)];
    const compressed = applyLayers(x, linear('kv_a_proj_with_mqa', keyRank + ropeDim, hasBias));
    const [latent, sharedKey] = split({ sizes: [keyRank, ropeDim] }).apply(compressed) as SymbolicTensor[];
    const kv = applyLayers(latent!, norm('kv_a_layernorm'), ...toHeads('kv_b_proj', ownKeyDim + config.v_head_dim));
    const rotary = rotaryOf(rope, { headDim: ropeDim, length, maxLength: config.max_position_embeddings });
    const attended = nn.latentAttention(name, [applyLayers(x, ...toQueries), kv, sharedKey!], {
      scale: gain ** 2 / Math.sqrt(ownKeyDim + ropeDim),
      rotary: { ...rotary, interleaved: config.rope_interleave },
      dropout: config.attention_dropout,
    });
    return applyLayers(attended, linear('o_proj', config.hidden_size, hasBias));
  };
}
