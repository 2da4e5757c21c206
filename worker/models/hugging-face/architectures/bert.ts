import { z } from 'zod';
import { applyLayers, type SymbolicTensor, unpaddedPositions } from '../../../program/layers.ts';
import { defineArchitecture, depth, only, positive, probability, size, type Task, width } from './architecture.ts';
import { maskedHead, pooledHead } from './heads.ts';
import { activation, type Modules } from './modules.ts';

/** The settings of BERT's encoder, with the defaults of BERT-base. ViT shares these settings. */
export const encoderConfig = {
  hidden_size: width.default(768),
  intermediate_size: size.max(2 ** 17).default(3072),
  num_hidden_layers: depth.default(12),
  num_attention_heads: width.default(12),
  hidden_act: activation.default('gelu'),
  layer_norm_eps: positive.default(1e-12),
};

const schema = z.object({
  vocab_size: size.default(30_522),
  type_vocab_size: size.default(2),
  max_position_embeddings: size.default(512),
  ...encoderConfig,
  hidden_dropout_prob: probability.default(0.1),
  attention_probs_dropout_prob: probability.default(0.1),
  classifier_dropout: probability.optional(),
  position_embedding_type: only('absolute'),
  tie_word_embeddings: only(true),
  is_decoder: only(false),
  add_cross_attention: only(false),
});
type Config = z.output<typeof schema>;

/** BERT (Devlin et al., 2018). */
defineArchitecture({
  modelType: 'bert',
  classes: { languageModel: 'BertForMaskedLM', classifier: 'BertForSequenceClassification' },
  config: schema,
  unusedSettings: /^(directionality|output_past|pooler_\w+)$/,
  otherHeads: /^(cls|classifier|qa_outputs|(bert\.)?pooler)\./,
  loraTargets: ['query', 'value'],

  build(nn, config, task) {
    const { hidden_size: units, hidden_act: activation, layer_norm_eps: epsilon } = config;
    const { classifier_dropout: dropout = config.hidden_dropout_prob } = config;
    const { words, ...backbone } = encoder(nn, config, task, 'bert');
    const at = 'cls.predictions';
    const names = {
      dense: `${at}.transform.dense`,
      norm: `${at}.transform.LayerNorm`,
      output: at,
      decoder: `${at}.decoder`,
    };
    const pooled = { dense: 'bert.pooler.dense', output: 'classifier' };
    return task.withHead({
      ...backbone,
      languageModelHead: () => maskedHead(nn, words, { names, units, activation, epsilon }),
      classifierHead: (numLabels) => pooledHead(nn, numLabels, { names: pooled, units, activation: 'tanh', dropout }),
    });
  },
});

/** RoBERTa (Liu et al., 2019): BERT with other heads, and with positions that start after the id of the padding. */
const roberta = defineArchitecture({
  modelType: 'roberta',
  classes: { languageModel: 'RobertaForMaskedLM', classifier: 'RobertaForSequenceClassification' },
  config: schema.extend({ vocab_size: size.default(50_265), pad_token_id: z.int().min(0).default(1) }),
  unusedSettings: /^output_past$/,
  otherHeads: /^(lm_head|classifier|qa_outputs|(roberta\.)?pooler)\./,
  loraTargets: ['query', 'value'],

  build(nn, config, task) {
    const {
      hidden_size: units,
      layer_norm_eps: epsilon,
      classifier_dropout: dropout = config.hidden_dropout_prob,
    } = config;
    const { words, ...backbone } = encoder(nn, config, task, 'roberta', config.pad_token_id);
    const names = { dense: 'lm_head.dense', norm: 'lm_head.layer_norm', output: 'lm_head', decoder: 'lm_head.decoder' };
    const pooled = { dense: 'classifier.dense', output: 'classifier.out_proj' };
    return task.withHead({
      ...backbone,
      languageModelHead: () => maskedHead(nn, words, { names, units, activation: 'gelu', epsilon }),
      classifierHead: (numLabels) =>
        pooledHead(nn, numLabels, { names: pooled, units, activation: 'tanh', dropout, dropsInput: true }),
    });
  },
});

/** XLM-RoBERTa (Conneau et al., 2019) differs from RoBERTa only in its tokenizer. */
defineArchitecture({
  ...roberta,
  modelType: 'xlm-roberta',
  classes: { languageModel: 'XLMRobertaForMaskedLM', classifier: 'XLMRobertaForSequenceClassification' },
});

/** @param padTokenId set if the positions are RoBERTa's */
function encoder(nn: Modules, config: Config, task: Task, name: string, padTokenId?: number) {
  const { hidden_size, max_position_embeddings: numPositions } = config;
  const shape = [task.sequenceLength(numPositions - (padTokenId === undefined ? 0 : padTokenId + 1))];
  const ids = nn.tf.input({ name: 'input_ids', shape, dtype: 'int32' });
  const mask = nn.tf.input({ name: 'attention_mask', shape, dtype: 'int32' });
  const typeIds = nn.tf.input({ name: 'token_type_ids', shape, dtype: 'int32' });
  const at = `${name}.embeddings`;
  const words = nn.embedding(`${at}.word_embeddings`, config.vocab_size, hidden_size);
  const types = nn.embedding(`${at}.token_type_embeddings`, config.type_vocab_size, hidden_size);
  const positions = padTokenId === undefined ? undefined : applyLayers(ids, unpaddedPositions({ padTokenId }));
  let x = applyLayers(
    nn.add(applyLayers(ids, words), applyLayers(typeIds, types)),
    nn.positionEmbedding(`${at}.position_embeddings`, numPositions, positions),
    nn.layerNorm(`${at}.LayerNorm`, config.layer_norm_eps),
    nn.dropout(config.hidden_dropout_prob),
  );
  for (let layer = 0; layer < config.num_hidden_layers; layer++)
    x = encoderLayer(nn, config, `${name}.encoder.layer.${layer}`, [x, mask]);
  return { inputs: [ids, mask, typeIds], hiddenStates: x, words };
}

function encoderLayer(
  nn: Modules,
  config: Config,
  at: string,
  [x, mask]: [SymbolicTensor, SymbolicTensor],
): SymbolicTensor {
  const addAndNormalize = (name: string, input: SymbolicTensor, output: SymbolicTensor) =>
    applyLayers(
      nn.add(input, applyLayers(output, nn.dropout(config.hidden_dropout_prob))),
      nn.layerNorm(`${at}.${name}.LayerNorm`, config.layer_norm_eps),
    );
  const attention = nn.attention(`${at}.attention`, {
    projections: { q: 'self.query', k: 'self.key', v: 'self.value', output: 'output.dense' },
    numHeads: config.num_attention_heads,
    headDim: config.hidden_size / config.num_attention_heads,
    dropout: config.attention_probs_dropout_prob,
  });
  const attended = addAndNormalize('attention.output', x, applyLayers([x, mask], attention));
  const output = applyLayers(
    attended,
    nn.linear(`${at}.intermediate.dense`, config.intermediate_size),
    nn.activation(config.hidden_act),
    nn.linear(`${at}.output.dense`, config.hidden_size),
  );
  return addAndNormalize('output', attended, output);
}
