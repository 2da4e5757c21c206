import { defineTraining, tokenDataset } from 'hayate';
import { z } from 'zod';

const parameters = z.object({
  /** Delay before each batch, so that a test can act during a step. */
  batchMs: z.number().default(0),
  /** A file that each new worker must reach before its first batch, as it might need the Hub. */
  remoteUrl: z.string().optional(),
  /** Fault to inject when `rank` loads the batch for `step`. */
  fault: z
    .object({ rank: z.number(), step: z.number(), kind: z.enum(['throw', 'nan', 'infinity', 'hang', 'tooShort']) })
    .optional(),
});

const features = 12;
const classes = 4;

/** A small, deterministic test program with fault injection. */
export default defineTraining<z.output<typeof parameters>>({
  parameters,
  model: (tf) =>
    tf.sequential({
      layers: [
        tf.layers.dense({ inputShape: [features], units: 24, activation: 'relu' }),
        tf.layers.dense({ units: classes }),
      ],
    }),
  loss: 'softmaxCrossEntropy',
  optimizer: () => ({ kind: 'momentum', learningRate: 0.05, momentum: 0.9 }),
  async *data({ parameters: { batchMs, remoteUrl, fault }, rank, batchSize, seed, startStep }) {
    if (remoteUrl !== undefined) await tokenDataset(remoteUrl, { sequenceLength: 4, dtype: 'uint8' });
    for (let step = startStep; ; step += 1) {
      if (batchMs > 0) await new Promise((resolve) => setTimeout(resolve, batchMs));
      const injected = fault?.rank === rank && fault.step === step ? fault.kind : undefined;
      if (injected === 'throw') throw new Error(`no batch of step ${step}`);
      if (injected === 'hang') await new Promise((resolve) => setTimeout(resolve, 2 ** 30));
      const x = new Float32Array(batchSize * features);
      const y = new Float32Array(batchSize * classes);
      for (let row = 0; row < batchSize; row += 1) {
        const sample = seed + step * 1009 + (rank * batchSize + row) * 31;
        for (let i = 0; i < features; i += 1) x[row * features + i] = Math.sin(sample * (i + 1));
        y[row * classes + (sample % classes)] = 1;
      }
      if (injected === 'nan') x.fill(Number.NaN);
      // Behind a saturating activation, this gives a finite loss whose gradient is not.
      if (injected === 'infinity') x[0] = Infinity;
      yield { x: injected === 'tooShort' ? x.subarray(1) : x, y };
    }
  },
});
