import { type Batch, defineTraining } from 'hayate';
import { z } from 'zod';

/** Classifies the points of the "two moons" dataset. */
export default defineTraining({
  parameters: z.object({ learningRate: z.number().positive() }),
  model: (tf) =>
    tf.sequential({
      layers: [
        tf.layers.dense({ inputShape: [2], units: 16, activation: 'relu' }),
        tf.layers.dense({ units: 16, activation: 'relu' }),
        tf.layers.dense({ units: 2 }),
      ],
    }),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: ({ learningRate }) => ({ kind: 'momentum', learningRate, momentum: 0.9 }),
  *data({ rank, batchSize, globalBatchSize, startSample }) {
    for (let at = startSample; ; at += globalBatchSize) yield moons(at + rank * batchSize, batchSize);
  },
  validation: { data: () => [moons(1_000_000, 1000)], metrics: ['accuracy'] },
});

function moons(first: number, count: number): Batch {
  const y = Int32Array.from({ length: count }, (_, i) => (first + i) % 2);
  const x = Float32Array.from({ length: 2 * count }, (_, at) => {
    const moon = y[at >> 1]!;
    const angle = Math.PI * (((first + (at >> 1)) * Math.SQRT2) % 1);
    return at % 2 === 0 ? moon + (1 - 2 * moon) * Math.cos(angle) : moon / 2 + (1 - 2 * moon) * Math.sin(angle);
  });
  return { x, y };
}
