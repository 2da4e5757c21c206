import { decoder, decoderConfig, defineArchitecture, gatedMlp, selfAttention } from 'hayate';
import { z } from 'zod';

/** SmolLM3 is Llama without rotary embeddings in every fourth layer. */
export default defineArchitecture({
  modelType: 'smollm3',
  classes: { languageModel: 'SmolLM3ForCausalLM' },
  config: decoderConfig.extend({
    rope_theta: z.number().default(2_000_000),
    tie_word_embeddings: z.boolean().default(true),
    mlp_bias: z.boolean().default(false),
    no_rope_layers: z.array(z.number()),
    use_sliding_window: z.literal(false).optional(),
  }),
  unusedSettings: /^(layer_types|max_window_layers|no_rope_layer_interval|pretraining_tp)$/,
  build: (nn, config, task) =>
    decoder(nn, config, task, {
      // Despite its name, no_rope_layers is 1 for the layers that have rotary embeddings.
      attention: (path, layer) =>
        selfAttention(nn, config, `${path}.self_attn`, config.no_rope_layers[layer] ? {} : { rope: false }),
      mlp: (path) => gatedMlp(nn, config, `${path}.mlp`, { useBias: config.mlp_bias }),
    }),
});
