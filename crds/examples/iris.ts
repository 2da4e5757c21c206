import { type DataContext, defineTraining } from 'hayate';
import { z } from 'zod';

const species = ['setosa', 'versicolor', 'virginica'];
/** The remaining rows are the validation set. */
const trainedRows = 120;

interface Row {
  /** Sepal and petal measurements, by column name. */
  xs: Record<string, number>;
  ys: { species: string };
}

/** Classifies iris flowers from four measurements, read from a CSV file. */
export default defineTraining({
  parameters: z.object({ file: z.string().default(new URL('iris.csv', import.meta.url).href) }),
  model: (tf) =>
    tf.sequential({
      layers: [
        tf.layers.dense({ inputShape: [4], units: 16, activation: 'relu' }),
        tf.layers.dense({ units: species.length }),
      ],
    }),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'adam', learningRate: 0.02 }),
  data: (context) => rowsOf(context).take(trainedRows),
  validation: { data: (context) => rowsOf(context).skip(trainedRows), metrics: ['accuracy'] },
});

function rowsOf({ tf, parameters: { file } }: Pick<DataContext<{ file: string }>, 'tf' | 'parameters'>) {
  return tf.data.csv(file, { columnConfigs: { species: { isLabel: true } } }).map((row) => {
    const { xs, ys } = row as unknown as Row;
    return { xs, ys: species.indexOf(ys.species) };
  });
}
