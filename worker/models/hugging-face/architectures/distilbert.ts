import { z } from 'zod';
import { applyLayers } from '../../../program/layers.ts';
import { defineArchitecture, depth, only, probability, size, width } from './architecture.ts';
import { maskedHead, pooledHead } from './heads.ts';
import { activation } from './modules.ts';

const epsilon = 1e-12;

/** DistilBERT (Sanh et al., 2019): BERT without token types, and without dropout after the attention. */
defineArchitecture({
  modelType: 'distilbert',
  classes: { languageModel: 'DistilBertForMaskedLM', classifier: 'DistilBertForSequenceClassification' },
  config: z.object({
    vocab_size: size.default(30_522),
    max_position_embeddings: size.default(512),
    dim: width.default(768),
    hidden_dim: size.max(2 ** 17).default(3072),
    n_layers: depth.default(6),
    n_heads: width.default(12),
    activation: activation.default('gelu'),
    dropout: probability.default(0.1),
    attention_dropout: probability.default(0.1),
    seq_classif_dropout: probability.default(0.2),
    sinusoidal_pos_embds: only(false),
    tie_word_embeddings: only(true),
  }),
  unusedSettings: /^(qa_dropout|tie_weights_|output_past)$/,
  otherHeads: /^(vocab_\w+|(pre_)?classifier|qa_outputs)\./,
  loraTargets: ['q_lin', 'v_lin'],

  build(nn, config, task) {
    const { dim: units, max_position_embeddings: maxLength } = config;
    const shape = [task.sequenceLength(maxLength)];
    const ids = nn.tf.input({ name: 'input_ids', shape, dtype: 'int32' });
    const mask = nn.tf.input({ name: 'attention_mask', shape, dtype: 'int32' });
    const words = nn.embedding('distilbert.embeddings.word_embeddings', config.vocab_size, units);
    let x = applyLayers(
      ids,
      words,
      nn.positionEmbedding('distilbert.embeddings.position_embeddings', maxLength),
      nn.layerNorm('distilbert.embeddings.LayerNorm', epsilon),
      nn.dropout(config.dropout),
    );
    for (let layer = 0; layer < config.n_layers; layer++) {
      const at = `distilbert.transformer.layer.${layer}`;
      const attention = nn.attention(`${at}.attention`, {
        projections: { q: 'q_lin', k: 'k_lin', v: 'v_lin', output: 'out_lin' },
        numHeads: config.n_heads,
        headDim: units / config.n_heads,
        dropout: config.attention_dropout,
      });
      x = applyLayers(nn.add(x, applyLayers([x, mask], attention)), nn.layerNorm(`${at}.sa_layer_norm`, epsilon));
      x = nn.residual(
        x,
        nn.linear(`${at}.ffn.lin1`, config.hidden_dim),
        nn.activation(config.activation),
        nn.linear(`${at}.ffn.lin2`, units),
        nn.dropout(config.dropout),
      );
      x = applyLayers(x, nn.layerNorm(`${at}.output_layer_norm`, epsilon));
    }
    const output = 'vocab_projector';
    const names = { dense: 'vocab_transform', norm: 'vocab_layer_norm', output, decoder: output };
    const pooled = { dense: 'pre_classifier', output: 'classifier' };
    return task.withHead({
      inputs: [ids, mask],
      hiddenStates: x,
      languageModelHead: () => maskedHead(nn, words, { names, units, activation: config.activation, epsilon }),
      classifierHead: (numLabels) =>
        pooledHead(nn, numLabels, { names: pooled, units, activation: 'relu', dropout: config.seq_classif_dropout }),
    });
  },
});
