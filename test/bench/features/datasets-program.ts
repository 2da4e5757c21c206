import * as hayate from '@hayate/worker/api.ts';
import type { Tf } from '@hayate/worker/engine/tf.ts';
import { z } from 'zod';

const sequenceLength = 128;
const transforms = [hayate.transforms.randomResizedCrop(32)];

const dense = (inputShape: number[]) => (tf: Tf) =>
  tf.sequential({ layers: [tf.layers.reshape({ inputShape, targetShape: [-1] }), tf.layers.dense({ units: 2 })] });

/** Has no logits, which would cost more than the data. */
const tokens = (tf: Tf) =>
  tf.sequential({
    layers: [tf.layers.embedding({ inputDim: 4000, outputDim: 1, inputLength: sequenceLength }), tf.layers.flatten()],
  });

interface Case {
  model: (tf: Tf) => ReturnType<typeof tokens>;
  data: (folder: string) => Promise<hayate.IndexedDataset> | hayate.IndexedDataset;
}

export const datasets: Readonly<Record<string, Case>> = {
  csvDataset: {
    model: dense([4]),
    data: (folder) =>
      hayate.csvDataset(`${folder}/table.csv`, { numeric: ['c0'], categorical: ['city'], target: 'label' }),
  },
  parquetDataset: {
    model: dense([2]),
    data: (folder) =>
      hayate.parquetDataset(`${folder}/table.parquet`, {
        map: (row: { c0: number; c1: number; label: number }) => ({
          x: Float32Array.of(row.c0, row.c1),
          y: Float32Array.of(row.label),
        }),
      }),
  },
  textDataset: {
    model: tokens,
    data: (folder) =>
      hayate.textDataset(`${folder}/texts.jsonl`, { tokenizer: `${folder}/llama/tokenizer.json`, sequenceLength }),
  },
  tokenDataset: {
    model: tokens,
    data: (folder) => hayate.tokenDataset(`${folder}/tokens.bin`, { dtype: 'uint16', sequenceLength }),
  },
  imageFolder: { model: dense([32, 32, 3]), data: (folder) => hayate.imageFolder(`${folder}/images`, { transforms }) },
  webDataset: {
    model: dense([32, 32, 3]),
    data: (folder) =>
      hayate.webDataset(`${folder}/images.tar`, {
        map: async ({ jpg, cls }, random) => ({
          x: await hayate.decodeImage(jpg, transforms, random),
          y: Int32Array.of(cls),
        }),
      }),
  },
};

/** Feeds one of the datasets of inputs.py to a model that costs next to nothing. */
export default hayate.defineTraining({
  parameters: z.object({ dataset: z.string(), folder: z.string() }),
  model: (tf, { dataset }) => datasets[dataset]!.model(tf),
  loss: (tf, _, prediction) => tf.mean(tf.square(prediction)),
  optimizer: () => ({ kind: 'sgd', learningRate: 1e-9 }),
  data: ({ parameters: { dataset, folder } }) => datasets[dataset]!.data(folder),
});
