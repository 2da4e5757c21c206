import { csvDataset, defineTraining, randomSplit } from 'hayate';
import { z } from 'zod';

const read = (file: string) =>
  csvDataset(file, {
    numeric: ['sepal_length', 'sepal_width', 'petal_length', 'petal_width'],
    target: 'species',
    targetType: 'class',
  });
const split = async (file: string) => randomSplit(await read(file), [0.8, 0.2]);

/** Classifies iris flowers from four measurements, read from a CSV file. */
export default defineTraining({
  parameters: z.object({ file: z.string().default(new URL('iris.csv', import.meta.url).href) }),
  model: (tf) =>
    tf.sequential({
      layers: [tf.layers.dense({ inputShape: [4], units: 16, activation: 'relu' }), tf.layers.dense({ units: 3 })],
    }),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'adam', learningRate: 0.02 }),
  data: async ({ parameters }) => (await split(parameters.file))[0],
  validation: { data: async ({ parameters }) => (await split(parameters.file))[1], metrics: ['accuracy'] },
});
