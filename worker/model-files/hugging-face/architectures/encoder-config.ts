import { z } from 'zod';
import { depth, size, width } from './architecture.ts';
import { activation } from './modules.ts';

/** The settings of BERT's encoder, with the defaults of BERT-base. ViT uses the same. */
export const encoderConfig = {
  hidden_size: width.default(768),
  intermediate_size: size.max(2 ** 17).default(3072),
  num_hidden_layers: depth.default(12),
  num_attention_heads: width.default(12),
  hidden_act: activation.default('gelu'),
  layer_norm_eps: z.number().positive().default(1e-12),
};
