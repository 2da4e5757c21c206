import { z } from 'zod';
import { applyLayers, swiGlu } from '../../../program/layers.ts';
import { defineArchitecture, only, size, width } from './architecture.ts';
import { oneTypePerLayer, selfAttention } from './decoder.ts';
import { expertCount } from './experts.ts';
import { graniteDecoder } from './granite.ts';
import { graniteExperts, graniteMoeConfig, graniteMoeKey } from './granite-moe.ts';
import { attentionLayerType, mambaConfig, mambaLayerType, mambaMixer, mambaSize } from './mamba.ts';
import type { Module, Modules } from './modules.ts';

const hybridConfig = graniteMoeConfig.extend({
  ...mambaConfig,
  hidden_act: z.literal('silu').default('silu'),
  num_local_experts: expertCount.or(z.literal(0)).default(8),
  num_experts_per_tok: expertCount.or(z.literal(0)).default(2),
  shared_intermediate_size: width.default(1024),
  position_embedding_type: z.enum(['rope', 'nope']).default('nope'),
  layer_types: z.array(mambaLayerType.or(attentionLayerType)).max(256).optional(),
  mamba_expand: size.max(16).default(2),
  mamba_n_heads: mambaSize.default(128),
  mamba_d_head: mambaSize.or(z.literal('auto')).default('auto'),
  mamba_d_state: mambaSize.default(256),
  mamba_n_groups: mambaSize.default(1),
  mamba_d_conv: size.max(16).default(4),
  mamba_conv_bias: z.boolean().default(true),
  mamba_proj_bias: z.boolean().default(false),
  normalization_function: only('rmsnorm'),
});

type Config = z.output<typeof hybridConfig>;

const mambaHeadDim = (config: Config) => (config.mamba_expand * config.hidden_size) / config.mamba_n_heads;

/**
 * Granite 4.0 (Granite Team, 2025) is Granite with a shared MLP and optional routed experts. In Granite 4.0 H, most
 * layers use Mamba-2 instead of attention, and the attention layers have no rotary embeddings.
 */
defineArchitecture({
  modelType: 'granitemoehybrid',
  classes: { languageModel: 'GraniteMoeHybridForCausalLM', classifier: false },
  config: hybridConfig
    .refine(...oneTypePerLayer)
    .refine((config) => ['auto', mambaHeadDim(config)].includes(config.mamba_d_head), {
      path: ['mamba_d_head'],
      error: 'expected mamba_expand × hidden_size / mamba_n_heads',
    }),
  unusedSettings: /^(init_method|mamba_chunk_size|time_step_(max|min))$/,
  loraTargets: ['q_proj', 'v_proj', 'in_proj'],
  savedKey: graniteMoeKey,

  build(nn, config, task) {
    const hasRope = config.position_embedding_type === 'rope';
    const attention = { scale: config.attention_multiplier, rope: hasRope ? undefined : false } as const;
    return graniteDecoder(nn, config, task, {
      attention: (path, layer) =>
        config.layer_types?.[layer] === 'attention'
          ? selfAttention(nn, config, `${path}.self_attn`, attention)
          : mamba(nn, config, `${path}.mamba`),
      mlp: (path) => (x) => {
        const shared = sharedMlp(nn, config, `${path}.shared_mlp`);
        if (config.num_local_experts === 0) return applyLayers(x, shared);
        return nn.add(applyLayers(x, graniteExperts(nn, config, path)), applyLayers(x, shared));
      },
    });
  },
});

function mamba(nn: Modules, config: Config, name: string): Module {
  return mambaMixer(nn, config, name, {
    numHeads: config.mamba_n_heads,
    headDim: mambaHeadDim(config),
    stateSize: config.mamba_d_state,
    numGroups: config.mamba_n_groups,
    kernelSize: config.mamba_d_conv,
    useBias: config.mamba_conv_bias,
    useProjectionBias: config.mamba_proj_bias,
    isOutputAdaptable: true,
  });
}

function sharedMlp(nn: Modules, config: Config, name: string): Module {
  return (x) =>
    applyLayers(
      x,
      nn.linear(`${name}.input_linear`, 2 * config.shared_intermediate_size, { useBias: false }),
      swiGlu(),
      nn.linear(`${name}.output_linear`, config.hidden_size, { useBias: false }),
    );
}
