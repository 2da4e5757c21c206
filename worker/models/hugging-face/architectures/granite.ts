import { z } from 'zod';
import { applyLayers } from '../../../program/layers.ts';
import { defineArchitecture, positive, type Task } from './architecture.ts';
import { type DecoderOptions, decoder, decoderConfig, gatedMlp, selfAttention } from './decoder.ts';
import type { Module, Modules } from './modules.ts';

export const graniteConfig = decoderConfig.extend({
  embedding_multiplier: positive.default(1),
  attention_multiplier: positive.default(1),
  residual_multiplier: positive.default(1),
  logits_scaling: positive.default(1),
});

/** The dense models of Granite (Granite Team, 2024): Llama with four constant multipliers. */
defineArchitecture({
  modelType: 'granite',
  classes: { languageModel: 'GraniteForCausalLM', classifier: false },
  config: graniteConfig.extend({ mlp_bias: z.boolean().default(false) }),
  unusedSettings: /^(init_method|pretraining_tp)$/,

  build(nn, config, task) {
    const mlp = (path: string) => gatedMlp(nn, config, `${path}.mlp`, { useBias: config.mlp_bias });
    return graniteDecoder(nn, config, task, { mlp });
  },
});

type Branch = NonNullable<DecoderOptions['mlp']>;

/** Builds a decoder that scales its embeddings, its attention and MLP outputs, and its logits by constants. */
export function graniteDecoder(
  nn: Modules,
  config: z.output<typeof graniteConfig>,
  task: Task,
  branches: { attention?: Branch; mlp: Branch },
) {
  const scale = config.attention_multiplier;
  const { attention = (path) => selfAttention(nn, config, `${path}.self_attn`, { scale }), mlp } = branches;
  const scaled =
    (branch: Module): Module =>
    (x) =>
      applyLayers(x, branch, nn.multiplyBy(config.residual_multiplier));
  return decoder(nn, config, task, {
    afterEmbedding: [nn.multiplyBy(config.embedding_multiplier)],
    attention: (path, layer) => scaled(attention(path, layer)),
    mlp: (path, layer) => scaled(mlp(path, layer)),
    afterHead: [nn.multiplyBy(1 / config.logits_scaling)],
  });
}
