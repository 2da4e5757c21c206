import { z } from 'zod';
import { applyLayers } from '../../../program/layers.ts';
import { defineArchitecture, depth, only, probability, size, width } from './architecture.ts';
import { causalHead } from './heads.ts';
import { activation } from './modules.ts';

/** GPT-2 (Radford et al., 2019). */
defineArchitecture({
  modelType: 'gpt2',
  classes: { languageModel: 'GPT2LMHeadModel' },
  config: z.object({
    vocab_size: size.default(50_257),
    n_positions: size.default(1024),
    n_embd: width.default(768),
    n_layer: depth.default(12),
    n_head: width.default(12),
    n_inner: size.max(2 ** 17).optional(),
    activation_function: activation.default('gelu_new'),
    layer_norm_epsilon: z.number().positive().default(1e-5),
    embd_pdrop: probability.default(0.1),
    attn_pdrop: probability.default(0.1),
    resid_pdrop: probability.default(0.1),
    tie_word_embeddings: z.boolean().default(true),
    scale_attn_weights: only(true),
    scale_attn_by_inverse_layer_idx: only(false),
    reorder_and_upcast_attn: only(false),
    add_cross_attention: only(false),
  }),
  unusedSettings: /^(n_ctx|n_special|predict_special_tokens|output_past|summary_\w+)$/,
  loraTargets: ['c_attn'],

  build(nn, config, task) {
    const { n_embd, n_head, n_inner = 4 * n_embd, n_positions, layer_norm_epsilon: epsilon } = config;
    const inputs = nn.tf.input({ name: 'input_ids', shape: [task.sequenceLength(n_positions)], dtype: 'int32' });
    const embedding = nn.embedding('transformer.wte', config.vocab_size, n_embd);
    const positions = nn.positionEmbedding('transformer.wpe', n_positions);

    let x = applyLayers(inputs, embedding, positions, nn.dropout(config.embd_pdrop));
    for (let layer = 0; layer < config.n_layer; layer++) {
      const at = `transformer.h.${layer}`;
      const attention = nn.attention(`${at}.attn`, {
        projections: { qkv: 'c_attn', output: 'c_proj' },
        isConv1D: true,
        numHeads: n_head,
        headDim: n_embd / n_head,
        causal: true,
        dropout: config.attn_pdrop,
      });
      x = nn.residual(x, nn.layerNorm(`${at}.ln_1`, epsilon), attention, nn.dropout(config.resid_pdrop));
      x = nn.residual(
        x,
        nn.layerNorm(`${at}.ln_2`, epsilon),
        nn.linear(`${at}.mlp.c_fc`, n_inner, { isConv1D: true }),
        nn.activation(config.activation_function),
        nn.linear(`${at}.mlp.c_proj`, n_embd, { isConv1D: true }),
        nn.dropout(config.resid_pdrop),
      );
    }
    const hiddenStates = applyLayers(x, nn.layerNorm('transformer.ln_f', epsilon));
    return task.withHead({ inputs, hiddenStates, languageModelHead: () => [causalHead(nn, embedding, config)] });
  },
});
