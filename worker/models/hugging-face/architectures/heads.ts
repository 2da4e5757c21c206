import { classTokenPooling, type Layer } from '../../../program/layers.ts';
import type { Activation, Modules } from './modules.ts';

/* The heads that all families share. Families differ only in the names and the settings of the modules. */

/** `lm_head` of a causal language model. */
export function causalHead(
  nn: Modules,
  embedding: Layer,
  config: { vocab_size: number; tie_word_embeddings: boolean },
) {
  if (config.tie_word_embeddings) return nn.tiedHead('lm_head', embedding);
  return nn.linear('lm_head', config.vocab_size, { useBias: false });
}

interface MaskedHead {
  /** `output` has the bias. `decoder` is the linear module that is tied to the embedding. */
  names: Record<'dense' | 'norm' | 'output' | 'decoder', string>;
  units: number;
  activation: Activation;
  epsilon: number;
}

/** The head of a masked language model. */
export function maskedHead(nn: Modules, embedding: Layer, { names, units, activation, epsilon }: MaskedHead): Layer[] {
  return [
    nn.linear(names.dense, units),
    nn.activation(activation),
    nn.layerNorm(names.norm, epsilon),
    nn.tiedHead(names.output, embedding, { useBias: true, linear: names.decoder }),
  ];
}

interface PooledHead {
  names: Record<'dense' | 'output', string>;
  units: number;
  activation: Activation;
  dropout: number;
  /** Whether dropout also precedes the first linear module. */
  dropsInput?: boolean;
}

/** The classifier of an encoder: two linear modules on the first token. */
export function pooledHead(nn: Modules, numLabels: number, head: PooledHead): Layer[] {
  return [
    classTokenPooling(),
    ...(head.dropsInput ? [nn.dropout(head.dropout)] : []),
    nn.head(head.names.dense, head.units),
    nn.activation(head.activation),
    nn.dropout(head.dropout),
    nn.head(head.names.output, numLabels),
  ];
}
