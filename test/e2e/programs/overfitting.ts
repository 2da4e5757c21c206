import { setTimeout as sleep } from 'node:timers/promises';
import { type Batch, defineTraining } from 'hayate';
import { z } from 'zod';

/** At startup, the worker reads the first batch twice for the job's identity. */
const fingerprintPasses = 2;
let passes = 0;

const x = Float32Array.from({ length: 24 }, (_, at) => at / 24);

/** Trains on y = x and validates on y = −x, so every step increases the validation loss. */
export default defineTraining({
  parameters: z.object({
    /** Delay before each batch. */
    batchMs: z.number().default(0),
    /** The data hangs after this many batches. */
    hangsAfter: z.number().optional(),
    /** Delay before each validation pass except the first. */
    validationDataMs: z.number().default(0),
  }),
  model: (tf) =>
    tf.sequential({
      layers: [tf.layers.dense({ inputShape: [1], units: 1, useBias: false, kernelInitializer: 'zeros' })],
    }),
  loss: 'meanSquaredError',
  optimizer: () => ({ kind: 'momentum', learningRate: 0.01, momentum: 0.5 }),
  async *data({ parameters: { batchMs, hangsAfter }, batchSize }): AsyncGenerator<Batch> {
    for (let batches = 0; ; batches++) {
      if (batches === hangsAfter) await sleep(2 ** 30);
      if (batchMs > 0) await sleep(batchMs);
      yield { x: x.slice(0, batchSize), y: x.slice(0, batchSize) };
    }
  },
  validation: {
    async *data({ parameters: { validationDataMs } }): AsyncGenerator<Batch> {
      passes += 1;
      if (passes > fingerprintPasses + 1) {
        console.log('validation samples are read again');
        await sleep(validationDataMs);
      }
      for (const first of [0, 10]) {
        const some = x.slice(first, first + 14);
        yield { x: some, y: some.map((value) => -value) };
      }
    },
    everySteps: 5,
    metrics: ['meanAbsoluteError'],
    patience: 3,
  },
});
