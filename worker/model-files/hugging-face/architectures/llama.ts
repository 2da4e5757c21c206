import { z } from 'zod';
import { defineArchitecture, depth, only, probability, size, width } from './architecture.ts';
import { activation, sequential } from './modules.ts';

const positive = z.number().positive();
const rope = z.discriminatedUnion('rope_type', [
  z.strictObject({ rope_type: z.literal('default'), rope_theta: positive.optional() }),
  z.strictObject({
    rope_type: z.literal('llama3'),
    rope_theta: positive.optional(),
    factor: positive,
    low_freq_factor: positive,
    high_freq_factor: positive,
    original_max_position_embeddings: size,
  }),
]);

/** Llama 1 to 3 (Touvron et al., 2023) and SmolLM2. */
export const llama = defineArchitecture({
  classes: { languageModel: 'LlamaForCausalLM' },
  config: z.object({
    vocab_size: size.default(32_000),
    hidden_size: width.default(4096),
    intermediate_size: size.max(2 ** 17).default(11_008),
    num_hidden_layers: depth.default(32),
    num_attention_heads: width.default(32),
    num_key_value_heads: width.optional(),
    head_dim: size.max(4096).optional(),
    max_position_embeddings: size.default(2048),
    hidden_act: activation.default('silu'),
    rms_norm_eps: positive.default(1e-6),
    attention_bias: z.boolean().default(false),
    attention_dropout: probability.default(0),
    mlp_bias: z.boolean().default(false),
    tie_word_embeddings: z.boolean().default(false),
    // transformers 5 merged rope_theta and rope_scaling into rope_parameters.
    rope_parameters: rope.optional(),
    rope_scaling: rope.optional(),
    rope_theta: positive.default(10_000),
    rope_interleaved: only(false),
  }),
  unusedSettings: /^(is_llama_config|pretraining_tp)$/,
  loraTargets: ['q_proj', 'v_proj'],

  build(nn, config, task) {
    const { vocab_size, hidden_size, intermediate_size, num_attention_heads: numHeads, rms_norm_eps } = config;
    const { num_key_value_heads: numKeyValueHeads = numHeads, head_dim: headDim = hidden_size / numHeads } = config;
    const frequencies = ropeFrequencies(headDim, config.rope_theta, config.rope_scaling ?? config.rope_parameters);
    const shape = [task.sequenceLength(config.max_position_embeddings)];
    const inputs = nn.tf.input({ name: 'input_ids', shape, dtype: 'int32' });
    const embedding = nn.embedding('model.embed_tokens', vocab_size, hidden_size);

    let x = sequential(inputs, embedding);
    for (let layer = 0; layer < config.num_hidden_layers; layer++) {
      const at = `model.layers.${layer}`;
      const attention = nn.attention(`${at}.self_attn`, {
        projections: { q: 'q_proj', k: 'k_proj', v: 'v_proj', output: 'o_proj' },
        numHeads,
        numKeyValueHeads,
        headDim,
        causal: true,
        rotary: { frequencies },
        useBias: config.attention_bias,
        dropout: config.attention_dropout,
      });
      x = nn.residual(x, nn.rmsNorm(`${at}.input_layernorm`, rms_norm_eps), attention);

      const mlp = (name: string, units: number) => nn.linear(`${at}.mlp.${name}`, units, { useBias: config.mlp_bias });
      const normalized = sequential(x, nn.rmsNorm(`${at}.post_attention_layernorm`, rms_norm_eps));
      const gate = sequential(normalized, mlp('gate_proj', intermediate_size), nn.activation(config.hidden_act));
      const up = sequential(normalized, mlp('up_proj', intermediate_size));
      x = nn.add(x, sequential([gate, up], nn.tf.layers.multiply(), mlp('down_proj', hidden_size)));
    }
    const head = config.tie_word_embeddings
      ? nn.tiedHead('lm_head', embedding)
      : nn.linear('lm_head', vocab_size, { useBias: false });
    return { inputs, outputs: sequential(x, nn.rmsNorm('model.norm', rms_norm_eps), head) };
  },
});

/** In radians per position. Llama 3 divides low frequencies by `factor`, keeps high ones and interpolates between. */
function ropeFrequencies(headDim: number, theta: number, scaling: z.output<typeof rope> | undefined): number[] {
  return Array.from({ length: headDim / 2 }, (_, pair) => {
    const frequency = (scaling?.rope_theta ?? theta) ** ((-2 * pair) / headDim);
    if (scaling?.rope_type !== 'llama3') return frequency;
    const { factor, low_freq_factor: low, high_freq_factor: high } = scaling;
    const rotations = (scaling.original_max_position_embeddings * frequency) / (2 * Math.PI);
    const unscaled = Math.min(1, Math.max(0, (rotations - low) / (high - low)));
    return frequency * (unscaled + (1 - unscaled) / factor);
  });
}
