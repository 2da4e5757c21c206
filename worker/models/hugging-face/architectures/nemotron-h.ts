import { z } from 'zod';
import { applyLayers } from '../../../program/layers.ts';
import { defineArchitecture, depth, only, positive, removalAdvice, size, width } from './architecture.ts';
import { type DecoderConfig, decoder, decoderConfig, selfAttention } from './decoder.ts';
import { expertCount } from './experts.ts';
import { attentionLayerType, mambaConfig, mambaLayerType, mambaMixer, mambaSize } from './mamba.ts';
import { activation, type Module, type Modules } from './modules.ts';

const { shape } = decoderConfig;

const nemotronConfig = decoderConfig.extend({
  ...mambaConfig,
  vocab_size: size.default(131_072),
  intermediate_size: shape.intermediate_size.unwrap().default(21_504),
  num_hidden_layers: depth.optional(),
  layers_block_type: z
    .array(z.union([mambaLayerType, attentionLayerType, z.enum(['mlp', 'moe'])]))
    .max(256)
    .optional(),
  hybrid_override_pattern: z
    .string()
    .regex(/^[M*E-]{1,256}$/)
    .optional(),
  num_key_value_heads: width.default(8),
  head_dim: shape.head_dim.unwrap().default(128),
  max_position_embeddings: size.default(4096),
  layer_norm_epsilon: positive.default(1e-5),
  mlp_hidden_act: activation.default('relu2'),
  mlp_bias: z.boolean().default(false),
  mamba_num_heads: mambaSize.default(128),
  mamba_head_dim: mambaSize.default(64),
  ssm_state_size: mambaSize.default(128),
  n_groups: mambaSize.default(8),
  conv_kernel: size.max(16).default(4),
  use_conv_bias: z.boolean().default(true),
  use_bias: z.boolean().default(false),
  n_routed_experts: expertCount.default(8),
  num_experts_per_tok: expertCount.default(2),
  moe_intermediate_size: width.default(7688),
  moe_shared_expert_intermediate_size: width.default(7688),
  moe_latent_size: width.optional(),
  norm_topk_prob: z.boolean().default(true),
  routed_scaling_factor: positive.default(1),
  n_group: expertCount.default(1),
  topk_group: expertCount.default(1),
  mamba_hidden_act: only('silu'),
  // transformers ignores the next four settings and always uses the values below, so any other value is rejected.
  tie_word_embeddings: z.literal(false).default(false),
  attention_bias: z.literal(false).default(false),
  hidden_dropout: only(0),
  n_shared_experts: only(1),
});

type Config = z.output<typeof nemotronConfig>;

const letters = { mamba: 'M', attention: '*', mlp: '-', moe: 'E' };

/**
 * Returns the layer types as a string with one letter per layer, such as `ME*-`. A config that was saved by
 * transformers 5 has a list of type names instead, and this list is converted to letters.
 */
const patternOf = ({ layers_block_type: types, hybrid_override_pattern: pattern = 'ME*-' }: Config) =>
  types?.map((type) => letters[type]).join('') ?? pattern;

const unusedSettings = [
  ...'auto_map chunk_size expand num_logits_to_keep rescale_prenorm_residual residual_in_fp32'.split(' '),
  ...'use_mamba_kernels mamba_(num_groups|proj_bias|ssm_cache_dtype|state_dim) time_step_(floor|max|min|rank)'.split(
    ' ',
  ),
  ...'attention_head_dim num_query_groups (rms_)?norm_eps hidden_act rope_\\w+ partial_rotary_factor'.split(' '),
  ...'moe_shared_expert_overlap output_router_logits num_nextn_predict_layers mtp_\\w+'.split(' '),
];

/**
 * Nemotron-H (NVIDIA, 2025), Nemotron Nano 2 and Nemotron 3. Each layer has only one residual branch: Mamba-2,
 * attention without rotary embeddings, an ungated MLP, or a mixture of experts. The experts are ungated MLPs, and use
 * DeepSeek-V3's router.
 */
defineArchitecture({
  modelType: 'nemotron_h',
  classes: { languageModel: 'NemotronHForCausalLM', classifier: false },
  config: nemotronConfig
    .refine((config) => [undefined, patternOf(config)].includes(config.hybrid_override_pattern), {
      path: ['hybrid_override_pattern'],
      error: `layers_block_type differs and takes precedence; to ignore it, ${removalAdvice(['layers_block_type'])}`,
    })
    .refine((config) => [undefined, patternOf(config).length].includes(config.num_hidden_layers), {
      path: ['num_hidden_layers'],
      error: 'expected the length of layers_block_type or hybrid_override_pattern',
    }),
  unusedSettings: new RegExp(`^(${unusedSettings.join('|')})$`),
  loraTargets: ['q_proj', 'k_proj', 'v_proj', 'o_proj'],
  savedKey: (name) => name.replace(/^model\./, 'backbone.'),

  build(nn, given, task) {
    const pattern = patternOf(given);
    const config = { ...given, num_hidden_layers: pattern.length, rms_norm_eps: given.layer_norm_epsilon };
    const mixers: Record<string, (name: string) => Module> = {
      [letters.mamba]: (name) => mamba(nn, config, name),
      [letters.attention]: (name) => selfAttention(nn, config, name, { rope: false }),
      [letters.mlp]: (name) => mlp(nn, config, name, config.intermediate_size),
      [letters.moe]: (name) => mixtureOfMlps(nn, config, name),
    };
    return decoder(nn, config, task, {
      attention: (path, layer) => mixers[pattern[layer]!]!(`${path}.mixer`),
      mlp: null,
      normNames: { attention: ['norm'], mlp: [undefined] },
      outerNames: { embedding: 'embeddings', norm: 'norm_f' },
    });
  },
});

function mamba(nn: Modules, config: Config & DecoderConfig, name: string): Module {
  return mambaMixer(nn, config, name, {
    numHeads: config.mamba_num_heads,
    headDim: config.mamba_head_dim,
    stateSize: config.ssm_state_size,
    numGroups: config.n_groups,
    kernelSize: config.conv_kernel,
    useBias: config.use_conv_bias,
    useProjectionBias: config.use_bias,
    isOutputAdaptable: false,
  });
}

function mlp(nn: Modules, { mlp_bias: useBias, ...config }: Config, name: string, units: number): Module {
  return (x) =>
    applyLayers(
      x,
      nn.linear(`${name}.up_proj`, units, { useBias }),
      nn.activation(config.mlp_hidden_act),
      nn.linear(`${name}.down_proj`, config.hidden_size, { useBias }),
    );
}

/**
 * Builds a mixture of experts. If `moe_latent_size` is set, the routed experts get the input projected to that size.
 * The router and the shared expert always get the original input.
 */
function mixtureOfMlps(nn: Modules, config: Config, name: string): Module {
  const latentProjection = (module: string, units: number | undefined) =>
    config.moe_latent_size === undefined ? [] : [nn.linear(`${name}.${module}`, units!, { useBias: config.mlp_bias })];
  return (x) => {
    const latent = applyLayers(x, ...latentProjection('fc1_latent_proj', config.moe_latent_size));
    const experts = nn.experts(`${name}.experts`, {
      router: `${name}.gate`,
      numExperts: config.n_routed_experts,
      topK: config.num_experts_per_tok,
      units: config.moe_intermediate_size,
      gated: false,
      activation: config.mlp_hidden_act,
      scoring: 'sigmoid',
      useSelectionBias: true,
      groups: { count: config.n_group, topK: config.topk_group },
      normalize: config.norm_topk_prob,
      scale: config.routed_scaling_factor,
    });
    const routed = applyLayers([latent, x], experts, ...latentProjection('fc2_latent_proj', config.hidden_size));
    const shared = mlp(nn, config, `${name}.shared_experts`, config.moe_shared_expert_intermediate_size);
    return nn.add(routed, applyLayers(x, shared));
  };
}
