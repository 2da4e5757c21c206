import { type Batch, defineTraining, fromConfig } from 'hayate';
import { z } from 'zod';

const vocabularySize = 256;

/**
 * Trains a Llama with random weights on packed random walks. A token follows from the previous one in four equally
 * likely ways, so the loss must approach ln 4. It can fall below that only if attention sees later tokens.
 */
export default defineTraining({
  parameters: z.object({ layers: z.int().min(1), hiddenSize: z.int().multipleOf(64), sequenceLength: z.int().min(8) }),
  model: (tf, { layers, hiddenSize, sequenceLength }) =>
    fromConfig({
      model_type: 'llama',
      vocab_size: vocabularySize,
      num_hidden_layers: layers,
      hidden_size: hiddenSize,
      intermediate_size: 4 * hiddenSize,
      num_attention_heads: hiddenSize / 64,
      max_position_embeddings: sequenceLength,
    }).build(tf, { sequenceLength, packed: true }),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: ({ hiddenSize }) => ({ kind: 'adamw', learningRate: 0.4 / hiddenSize, clip: { globalNorm: 1 } }),
  *data({ rank, batchSize, parameters: { sequenceLength } }) {
    if (rank === 0) console.log('The loss should fall from above 5 toward 1.39, and not further.');
    for (;;) yield packedWalks(batchSize, sequenceLength);
  },
});

/** Each sample has about four documents of random lengths. */
function packedWalks(batchSize: number, sequenceLength: number): Batch {
  const below = (limit: number) => Math.floor(Math.random() * limit);
  const tokens = () => new Int32Array(batchSize * sequenceLength);
  const ids = tokens();
  const positions = tokens();
  const y = tokens();
  for (let at = 0; at < ids.length; at++) {
    const isFirst = at % sequenceLength === 0 || below(sequenceLength) < 3;
    positions[at] = isFirst ? 0 : positions[at - 1]! + 1;
    ids[at] = isFirst ? below(vocabularySize) : y[at - 1]!;
    y[at] = (ids[at]! + 1 + below(4)) % vocabularySize;
  }
  return { x: { input_ids: ids, position_ids: positions }, y };
}
