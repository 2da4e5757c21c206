// A classifier whose data and settings come from world.json, so that they change without a change of the program.
import { readFileSync } from 'node:fs';
import { defineTraining, loadTokenizer, type OptimizerOptions } from 'hayate';
import { z } from 'zod';

export interface World {
  size?: number;
  /** Overrides `size` on rank 1. */
  sizeOfRank1?: number;
  /** Selects other samples. */
  offset?: number;
  validationOffset?: number;
  /** Shuffles the samples with Math.random, and splits the validation set off them. */
  splitsRandomly?: boolean;
  classes?: string[];
  units?: number;
  activation?: 'tanh' | 'relu';
  optimizer?: Partial<OptimizerOptions>;
  monitor?: string;
}

const world = JSON.parse(readFileSync('world.json', 'utf8')) as World;
const {
  size = 64,
  offset = 0,
  validationOffset = 5000,
  classes = ['cat', 'dog'],
  units = 8,
  activation = 'tanh',
} = world;
const range = (first: number, length: number) => Array.from({ length }, (_, at) => first + at);
const shuffled = world.splitsRandomly ? range(0, 100).sort(() => Math.random() - 0.5) : undefined;

/** The labels are noise, so that the validation loss soon rises. */
const noise = (id: number) => (Math.sin(id * 12.9898) * 43_758.5453) % 1;
const dataset = (ids: number[]) => ({
  numSamples: ids.length,
  classes,
  getItem: (index: number) => ({
    x: Float32Array.from(range(7 * ids[index]!, 6), noise),
    y: Int32Array.of(Number(noise(-ids[index]! - 0.5) > 0)),
  }),
});

export default defineTraining({
  parameters: z.object({ note: z.string().optional() }),
  model: (tf) =>
    tf.sequential({ layers: [tf.layers.dense({ inputShape: [6], units, activation }), tf.layers.dense({ units: 2 })] }),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () =>
    ({ kind: 'adam', learningRate: { peak: 0.1, warmupSteps: 15 }, ...world.optimizer }) as OptimizerOptions,
  data: async ({ rank }) => {
    await loadTokenizer('tokenizer.json');
    return dataset(shuffled?.slice(0, 80) ?? range(offset, rank === 1 ? (world.sizeOfRank1 ?? size) : size));
  },
  validation: {
    data: () => dataset(shuffled?.slice(80) ?? range(validationOffset, 40)),
    everySteps: 2,
    metrics: ['accuracy'],
    monitor: world.monitor ?? 'loss',
  },
});
