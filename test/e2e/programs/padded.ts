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
  optimizer: () => ({ kind: 'sgd', learningRate: 0.05, gradientAccumulationSteps: 2 }),
  async *data({ startStep, worldSize, rank }) {
    for (let step = startStep; ; step++) yield await setTimeout(10, text(step * worldSize + rank));
  },
  validation: { data: () => [1, 2, 3, 4, 8].map(text), metrics: ['auc', 'macroF1Score'], everySteps: 50 },
});
