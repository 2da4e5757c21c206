import { defineTraining, loadTokenizer, textDataset } from 'hayate';
import { z } from 'zod';

const sequenceLength = 64;
const contextLength = 6;
const width = 16;

const split = (folder: string, name: string) =>
  textDataset(`${folder}/${name}.jsonl`, {
    tokenizer: `${folder}/tokenizer.json`,
    sequenceLength,
    eosToken: '<eos>',
    packing: false,
  });

/** A character-level feed-forward language model (Bengio et al., 2003), written as a causal convolution. */
export default defineTraining({
  parameters: z.object({ folder: z.string() }),
  model: async (tf, { folder }) => {
    const { vocabSize } = await loadTokenizer(`${folder}/tokenizer.json`);
    return tf.sequential({
      layers: [
        tf.layers.embedding({ inputDim: vocabSize, outputDim: width, inputLength: sequenceLength }),
        tf.layers.reshape({ targetShape: [sequenceLength, 1, width] }),
        // Padding only on the left keeps each position from seeing later tokens.
        tf.layers.zeroPadding2d({
          padding: [
            [contextLength - 1, 0],
            [0, 0],
          ],
        }),
        tf.layers.conv2d({ filters: 128, kernelSize: [contextLength, 1], activation: 'tanh' }),
        tf.layers.reshape({ targetShape: [sequenceLength, 128] }),
        tf.layers.dense({ units: vocabSize }),
      ],
    });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'adam', learningRate: { peak: 0.02, decay: 'linear' } }),
  data: ({ parameters: { folder } }) => split(folder, 'train'),
  validation: { data: ({ parameters: { folder } }) => split(folder, 'validation'), metrics: ['perplexity'] },
});
