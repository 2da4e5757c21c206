import { z } from 'zod';
import { applyLayers, type SymbolicTensor, split } from '../../../program/layers.ts';
import { defineArchitecture, depth, only, size } from './architecture.ts';
import { decoder, decoderConfig, gatedMlp, oneTypePerLayer } from './decoder.ts';
import { expertCount, mixtureOfExperts } from './experts.ts';
import type { Modules } from './modules.ts';
import { type DeltaNetInputs, qwen35Blocks, type qwen35Config } from './qwen.ts';
import { denseLayersConfig, isDenseLayer, qwen35Experts, qwen35MoeConfig } from './qwen-moe.ts';

/** Qwen3-Next (Qwen Team, 2025). It is like Qwen3.5 MoE, but its Gated DeltaNet has two fused input projections. */
defineArchitecture({
  modelType: 'qwen3_next',
  classes: { languageModel: 'Qwen3NextForCausalLM' },
  config: qwen35MoeConfig
    .extend({
      ...denseLayersConfig,
      vocab_size: size.default(151_936),
      intermediate_size: decoderConfig.shape.intermediate_size.unwrap().default(5632),
      num_hidden_layers: depth.default(48),
      rope_scaling: qwen35MoeConfig.shape.rope_parameters,
      num_experts: expertCount.default(512),
      num_experts_per_tok: expertCount.default(10),
      norm_topk_prob: z.boolean().default(true),
      use_sliding_window: only(false),
    })
    .refine(...oneTypePerLayer),
  loraTargets: ['q_proj', 'v_proj', 'in_proj_qkvz'],

  build(nn, config, task) {
    const experts = { ...qwen35Experts(config), normalize: config.norm_topk_prob };
    return decoder(nn, config, task, {
      ...qwen35Blocks(nn, config, fusedInputs),
      mlp: (path, layer) =>
        isDenseLayer(config, layer)
          ? gatedMlp(nn, config, `${path}.mlp`)
          : mixtureOfExperts(nn, config, `${path}.mlp`, experts),
    });
  },
});

/**
 * Applies the fused projections `in_proj_qkvz` and `in_proj_ba`, and splits their outputs. The features are grouped by
 * key head. For example, `in_proj_ba` outputs b and a of head 0, then b and a of head 1, and so on.
 */
function fusedInputs(
  nn: Modules,
  config: z.output<typeof qwen35Config>,
  name: string,
  x: SymbolicTensor,
): DeltaNetInputs {
  const { linear_num_key_heads: keyHeads, linear_key_head_dim: keyDim } = config;
  const valueHeadsPerKey = config.linear_num_value_heads / keyHeads;
  const valueDim = valueHeadsPerKey * config.linear_value_head_dim;
  const reshape = (...shape: number[]) => nn.tf.layers.reshape({ targetShape: [x.shape[1]!, ...shape] });
  const project = (module: string, sizes: number[]) => {
    const perHead = sizes.reduce((sum, each) => sum + each);
    const linear = nn.linear(`${name}.${module}`, keyHeads * perHead, { useBias: false });
    const parts = split({ sizes }).apply(applyLayers(x, linear, reshape(keyHeads, perHead))) as SymbolicTensor[];
    return parts.map((part, at) => applyLayers(part, reshape(keyHeads * sizes[at]!)));
  };
  const [q, k, v, gate] = project('in_proj_qkvz', [keyDim, keyDim, valueDim, valueDim]);
  const [b, a] = project('in_proj_ba', [valueHeadsPerKey, valueHeadsPerKey]);
  return { qkv: applyLayers([q!, k!, v!], nn.tf.layers.concatenate()), b: b!, a: a!, gate: gate! };
}
