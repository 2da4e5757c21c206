import { z } from 'zod';
import { applyLayers, type SymbolicTensor } from '../../../program/layers.ts';
import { defineArchitecture, only, size, width } from './architecture.ts';
import { type DecoderOptions, decoder, decoderConfig, layerTypes, oneTypePerLayer, selfAttention } from './decoder.ts';
import type { Module, Modules } from './modules.ts';
import { extendedRopeParameters, rotaryShare } from './rope.ts';

const { shape } = decoderConfig;

const qwenConfig = decoderConfig.extend({
  vocab_size: size.default(151_936),
  intermediate_size: shape.intermediate_size.unwrap().default(22_016),
  num_key_value_heads: width.nullable().default(32),
  max_position_embeddings: size.default(32_768),
  use_sliding_window: z.boolean().default(false),
  sliding_window: size.nullable().default(4096),
  max_window_layers: z.int().min(0).default(28),
  layer_types: layerTypes,
  use_mrope: only(false),
});

/** A layer's sliding window. Despite its name, `max_window_layers` is the number of leading layers without a window. */
function windowOf(config: z.output<typeof qwenConfig>, layer: number): number | undefined {
  const { layer_types: types, use_sliding_window, max_window_layers } = config;
  const slides = types === undefined ? layer >= max_window_layers : types[layer] === 'sliding_attention';
  return use_sliding_window && slides ? (config.sliding_window ?? undefined) : undefined;
}

/** Qwen2 and Qwen2.5 (Yang et al., 2024): Llama with biases for queries, keys and values. */
defineArchitecture({
  modelType: 'qwen2',
  classes: { languageModel: 'Qwen2ForCausalLM' },
  config: qwenConfig.refine(...oneTypePerLayer),
  build: (nn, config, task) =>
    decoder(nn, config, task, {
      attention: (path, layer) =>
        selfAttention(nn, config, `${path}.self_attn`, {
          useBias: true,
          useOutputBias: false,
          slidingWindow: windowOf(config, layer),
        }),
    }),
});

/** Qwen3 (Yang et al., 2025): Llama with normalized queries and keys. */
defineArchitecture({
  modelType: 'qwen3',
  classes: { languageModel: 'Qwen3ForCausalLM' },
  config: qwenConfig.extend({ head_dim: shape.head_dim.unwrap().default(128) }).refine(...oneTypePerLayer),
  build: (nn, config, task) =>
    decoder(nn, config, task, {
      attention: (path, layer) =>
        selfAttention(nn, config, `${path}.self_attn`, {
          qkNorm: { epsilon: config.rms_norm_eps },
          slidingWindow: windowOf(config, layer),
        }),
    }),
});

export const qwen35Config = decoderConfig.extend({
  vocab_size: size.default(248_320),
  intermediate_size: shape.intermediate_size.unwrap().default(12_288),
  num_attention_heads: width.default(16),
  num_key_value_heads: width.default(4),
  head_dim: shape.head_dim.unwrap().default(256),
  hidden_act: z.literal('silu').default('silu'),
  max_position_embeddings: size.default(32_768),
  rope_parameters: extendedRopeParameters.optional(),
  partial_rotary_factor: rotaryShare.default(0.25),
  linear_conv_kernel_dim: size.max(16).default(4),
  linear_key_head_dim: size.max(1024).default(128),
  linear_value_head_dim: size.max(1024).default(128),
  linear_num_key_heads: size.max(256).default(16),
  linear_num_value_heads: size.max(256).default(32),
  layer_types: z
    .array(z.enum(['full_attention', 'linear_attention']))
    .max(256)
    .optional(),
  full_attention_interval: size.default(4),
  attn_output_gate: only(true),
  output_gate_type: only('swish'),
});

export const qwen35Settings = {
  unusedSettings: /^(mamba_ssm_dtype|mlp_only_layers|mtp_\w+)$/,
  loraTargets: ['q_proj', 'v_proj', 'in_proj_qkv'],
};

/** The dense text models of Qwen3.5 (Qwen Team, 2026): Qwen3 with a Gated DeltaNet in three of four layers. */
defineArchitecture({
  modelType: 'qwen3_5_text',
  classes: { languageModel: 'Qwen3_5ForCausalLM' },
  config: qwen35Config.refine(...oneTypePerLayer),
  ...qwen35Settings,
  build: (nn, config, task) => decoder(nn, config, task, qwen35Blocks(nn, config)),
});

type Qwen35Config = z.output<typeof qwen35Config>;

/** The inputs of the gated delta rule, and the gate of its output. */
export type DeltaNetInputs = Record<'qkv' | 'b' | 'a' | 'gate', SymbolicTensor>;

function separateInputs(nn: Modules, config: Qwen35Config, name: string, x: SymbolicTensor): DeltaNetInputs {
  const { linear_num_key_heads: keyHeads, linear_num_value_heads: heads } = config;
  const valueUnits = heads * config.linear_value_head_dim;
  const project = (module: string, units: number) =>
    applyLayers(x, nn.linear(`${name}.${module}`, units, { useBias: false }));
  return {
    qkv: project('in_proj_qkv', 2 * keyHeads * config.linear_key_head_dim + valueUnits),
    b: project('in_proj_b', heads),
    a: project('in_proj_a', heads),
    gate: project('in_proj_z', valueUnits),
  };
}

/** The norm and attention layers of a Qwen3.5 decoder. `project` computes the inputs of each Gated DeltaNet layer. */
export function qwen35Blocks(nn: Modules, config: Qwen35Config, project = separateInputs): DecoderOptions {
  const { layer_types: types, full_attention_interval: interval } = config;
  const norm = { epsilon: config.rms_norm_eps, zeroCentered: true };
  return {
    norm: (name) => nn.rmsNorm(name, norm),
    attention: (path, layer) =>
      (types === undefined ? (layer + 1) % interval > 0 : types[layer] === 'linear_attention')
        ? gatedDeltaNet(nn, config, `${path}.linear_attn`, project)
        : selfAttention(nn, config, `${path}.self_attn`, { qkNorm: norm, outputGate: true }),
  };
}

function gatedDeltaNet(nn: Modules, config: Qwen35Config, name: string, project: typeof separateInputs): Module {
  const { linear_num_key_heads: numKeyHeads, linear_key_head_dim: keyHeadDim } = config;
  return (x) => {
    const { qkv, b, a, gate } = project(nn, config, name, x);
    const y = applyLayers(
      nn.gatedDeltaRule(name, [qkv, b, a], { numKeyHeads, keyHeadDim, kernelSize: config.linear_conv_kernel_dim }),
      nn.rmsNorm(`${name}.norm`, { epsilon: config.rms_norm_eps }),
      nn.tf.layers.reshape({ targetShape: gate.shape.slice(1) }),
    );
    const output = nn.linear(`${name}.out_proj`, config.hidden_size, { useBias: false });
    return applyLayers([y, applyLayers(gate, nn.activation('silu'))], nn.tf.layers.multiply(), output);
  };
}
