import { defineTraining, loadTokenizer, textDataset } from 'hayate';

const msPerRow = Number(process.env['TOKENIZES_MS_PER_ROW'] ?? 0);

/** With TOKENIZES_MS_PER_ROW, it is slow. A job cannot share the tokens of such a custom tokenizer. */
async function openTokenizer() {
  const tokenizer = await loadTokenizer('tokenizer.json');
  if (msPerRow === 0) return tokenizer;
  const encode: typeof tokenizer.encode = (...parameters) => {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, msPerRow);
    return tokenizer.encode(...parameters);
  };
  return { ...tokenizer, encode };
}

/** A bigram model of data.jsonl, with tokenizer.json. Both are in the working directory. */
export default defineTraining({
  async model(tf) {
    const { vocabSize } = await loadTokenizer('tokenizer.json');
    const embedding = tf.layers.embedding({ inputLength: 8, inputDim: vocabSize, outputDim: 4 });
    return tf.sequential({ layers: [embedding, tf.layers.dense({ units: vocabSize })] });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'momentum', learningRate: 0.05, momentum: 0.9 }),
  data: async () => textDataset('data.jsonl', { tokenizer: await openTokenizer(), sequenceLength: 8 }),
});
