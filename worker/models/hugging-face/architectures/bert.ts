import { z } from 'zod';
import { applyLayers, classTokenPooling, type Layer, type SymbolicTensor } from '../../../program/layers.ts';
import { defineArchitecture, depth, only, positive, probability, size, width } from './architecture.ts';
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

  build(nn, config, { sequenceLength, numLabels }) {
    const { hidden_size, max_position_embeddings: maxLength } = config;
    const input = (name: string) => nn.tf.input({ name, shape: [sequenceLength(maxLength)], dtype: 'int32' });
    const ids = input('input_ids');
    const mask = input('attention_mask');
    const typeIds = input('token_type_ids');
    const words = nn.embedding('bert.embeddings.word_embeddings', config.vocab_size, hidden_size);
    const types = nn.embedding('bert.embeddings.token_type_embeddings', config.type_vocab_size, hidden_size);
    let x = applyLayers(
      nn.add(applyLayers(ids, words), applyLayers(typeIds, types)),
      nn.positionEmbedding('bert.embeddings.position_embeddings', maxLength),
      nn.layerNorm('bert.embeddings.LayerNorm', config.layer_norm_eps),
      nn.dropout(config.hidden_dropout_prob),
    );
    for (let layer = 0; layer < config.num_hidden_layers; layer++)
      x = encoderLayer(nn, config, `bert.encoder.layer.${layer}`, [x, mask]);
    const head = numLabels === undefined ? maskedLmHead(nn, config, words) : classifier(nn, config, numLabels);
    return { inputs: [ids, mask, typeIds], outputs: applyLayers(x, ...head) };
  },
});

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

function maskedLmHead(nn: Modules, config: Config, words: Layer): Layer[] {
  return [
    nn.linear('cls.predictions.transform.dense', config.hidden_size),
    nn.activation(config.hidden_act),
    nn.layerNorm('cls.predictions.transform.LayerNorm', config.layer_norm_eps),
    nn.tiedHead('cls.predictions', words, { useBias: true, linear: 'cls.predictions.decoder' }),
  ];
}

function classifier(nn: Modules, config: Config, numLabels: number): Layer[] {
  return [
    classTokenPooling(),
    nn.head('bert.pooler.dense', config.hidden_size),
    nn.activation('tanh'),
    nn.dropout(config.classifier_dropout ?? config.hidden_dropout_prob),
    nn.head('classifier', numLabels),
  ];
}
