import { setTimeout } from 'node:timers/promises';
import { defineTraining } from 'hayate';

/** A text of 0 to 4 tokens, padded to 4. */
const text = (index: number) => ({
  x: Float32Array.from({ length: 4 }, (_, at) => Math.sin(index + at)),
  y: Int32Array.from({ length: 4 }, (_, at) => (at < index % 5 ? (index * at) % 3 : -100)),
});

export default defineTraining({
  model: (tf) => tf.sequential({ layers: [tf.layers.dense({ inputShape: [4, 1], units: 3 })] }),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'sgd', learningRate: 0.05 }),
  async *data({ startStep, globalBatchSize, batchSize, rank }) {
    for (let step = startStep; ; step++) {
      const texts = Array.from({ length: batchSize }, (_, at) => text(step * globalBatchSize + rank * batchSize + at));
      await setTimeout(20);
      yield {
        x: Float32Array.from(texts.flatMap(({ x }) => [...x])),
        y: Int32Array.from(texts.flatMap(({ y }) => [...y])),
      };
    }
  },
  validation: { data: () => [1, 2, 3, 4, 8].map(text), metrics: ['auc', 'macroF1Score'], everySteps: 50 },
});
