// A program whose weights record which samples were read: each read of sample i adds the learning rate to weight i.
import { setTimeout as sleep } from 'node:timers/promises';
import { defineTraining } from 'hayate';
import { z } from 'zod';

const maxSamples = 128;
const globalBatchSize = 4;

const parameters = z.object({
  numSamples: z.int().max(maxSamples),
  /** Whether the learning rate falls from 1 to 0. Otherwise it is always 1. */
  decays: z.boolean().default(false),
  /** If set, the data is a generator that yields the samples in order, and takes this long for each batch. */
  batchMs: z.number().optional(),
  /** If set, no validation after the first counts as an improvement, and the job stops after this many of them. */
  patience: z.int().optional(),
});

function batchOf(indices: readonly number[]) {
  const x = new Float32Array(indices.length * maxSamples);
  for (const [place, index] of indices.entries()) x[place * maxSamples + index] = 1;
  // The target cancels the loss's division by the batch size.
  return { x, y: new Float32Array(indices.length).fill(-globalBatchSize) };
}

export default defineTraining<z.output<typeof parameters>>({
  parameters,
  model: (tf) =>
    tf.sequential({
      layers: [tf.layers.dense({ inputShape: [maxSamples], units: 1, useBias: false, kernelInitializer: 'zeros' })],
    }),
  loss: (tf, y, prediction) => tf.mean(tf.mul(y, prediction)),
  optimizer: ({ decays }) => ({ kind: 'sgd', learningRate: decays ? { peak: 1, decay: 'linear' } : 1 }),
  data({ parameters: { numSamples, batchMs }, startSample, rank, batchSize }) {
    if (batchMs === undefined) return { numSamples, getItem: (index: number) => batchOf([index]) };
    async function* batches() {
      for (let first = startSample + rank * batchSize; ; first += globalBatchSize) {
        await sleep(batchMs);
        yield batchOf(Array.from({ length: batchSize }, (_, place) => (first + place) % numSamples));
      }
    }
    return Object.assign(batches(), { numSamples });
  },
  validation: {
    data: () => ({ numSamples: 2, ...batchOf([0, 1]) }),
    schedule: ({ patience }) => ({ everyEpochs: 1, ...(patience !== undefined && { patience, minDelta: 1000 }) }),
  },
});
