import { setTimeout as sleep } from 'node:timers/promises';
import { defineTraining } from 'hayate';
import { z } from 'zod';

const parameters = z.object({
  /** The state has about 24 × width² bytes. */
  width: z.number().default(16),
  batchMs: z.number().default(0),
  /** Affects the last rank's batch with the zero-based index `at`. `slow` affects all later batches too. */
  fault: z.enum(['nan', 'infiniteLoss', 'slow']).optional(),
  at: z.number().default(0),
  /** Fetched before that batch. */
  url: z.string().optional(),
  /** Number of batches that are left out, starting at `at`. */
  omitted: z.number().default(0),
});

/** The final weights depend on every batch, on optimizer slots and their step count, and on moving averages. */
export default defineTraining<z.output<typeof parameters>>({
  parameters,
  model: (tf, { width: units }) => {
    const wide = () => tf.layers.dense({ units, kernelInitializer: tf.initializers.constant({ value: 1 / units }) });
    const first = tf.layers.dense({ inputShape: [2], units, activation: 'tanh' });
    const head = [tf.layers.batchNormalization({}), tf.layers.dense({ units: 2 })];
    return tf.sequential({ layers: [first, wide(), wide(), ...head] });
  },
  // The gradient does not depend on labels above 1.
  loss: (tf, y, prediction) => tf.add(tf.mean(tf.squaredDifference(tf.minimum(y, 1), prediction)), tf.max(y)),
  optimizer: () => ({ kind: 'adam', learningRate: 1e-4 }),
  async *data({ parameters: { batchMs, fault, at, url, omitted }, rank, worldSize, batchSize, startStep }) {
    const isLast = rank === worldSize - 1;
    for (let step = startStep; ; step++) {
      await sleep(fault === 'slow' && isLast && step >= at ? 20 * batchMs : batchMs);
      const first = ((step < at ? step : step + omitted) * worldSize + rank) * 2 * batchSize;
      const x = Float32Array.from({ length: 2 * batchSize }, (_, index) => Math.sin(first + index));
      const y = x.map((value) => value ** 2);
      if (isLast && step === at) {
        if (url !== undefined) await fetch(url);
        if (fault === 'nan') x[0] = Number.NaN;
        if (fault === 'infiniteLoss') y[0] = Infinity;
      }
      yield { x, y };
    }
  },
});
