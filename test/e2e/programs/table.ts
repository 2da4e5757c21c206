import { applyLayers, csvDataset, defineTraining, randomSplit } from 'hayate';
import { z } from 'zod';

const read = (file: string) =>
  csvDataset(file, { numeric: ['area'], categorical: ['city'], target: 'price', targetType: 'standardized' });
const split = async (file: string) => randomSplit(await read(file), [0.75, 0.25]);

/** A linear regression on a CSV file, whose callback fails after printing each validation. */
export default defineTraining({
  parameters: z.object({ file: z.string() }),
  model: async (tf, { file }) => {
    const inputs = tf.input({ shape: [(await read(file)).numFeatures] });
    return tf.model({ inputs, outputs: applyLayers(inputs, tf.layers.dense({ units: 1 })) });
  },
  loss: 'mse',
  optimizer: () => ({ kind: 'sgd', learningRate: 0.2 }),
  data: async ({ parameters }) => (await split(parameters.file))[0],
  validation: { data: async ({ parameters }) => (await split(parameters.file))[1], metrics: ['mae'] },
  callbacks: ({ job }) => {
    let steps = 0;
    return {
      onMetrics(reports) {
        steps += reports.filter(({ kind }) => kind === 'step').length;
        const metrics = reports.find(({ kind }) => kind === 'validation')?.metrics;
        if (metrics) console.log(`${job.name} validated ${Object.keys(metrics).join()} after ${steps} steps`);
        throw new Error('the tracker is down');
      },
    };
  },
});
