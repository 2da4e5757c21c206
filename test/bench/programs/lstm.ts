import { generator } from '@hayate/worker/engine/random.ts';
import { defineTraining } from '@hayate/worker/program/define.ts';
import { z } from 'zod';

/** A two-layer LSTM that classifies random sequences by their last token. */
export default defineTraining({
  parameters: z.object({
    hiddenSize: z.int().min(1).default(512),
    sequenceLength: z.int().min(1).default(128),
    vocabularySize: z.int().min(2).default(10_000),
    classes: z.int().min(2).default(1000),
    learningRate: z.number().positive().default(1e-4),
  }),
  model: (tf, { hiddenSize, sequenceLength, vocabularySize, classes }) => {
    // PyTorch's gates. The default orthogonal initializer would take minutes in TensorFlow.js.
    const cell = { units: hiddenSize, recurrentActivation: 'sigmoid', recurrentInitializer: 'glorotUniform' } as const;
    return tf.sequential({
      layers: [
        tf.layers.inputLayer({ inputShape: [sequenceLength], dtype: 'int32' }),
        tf.layers.embedding({ inputDim: vocabularySize, outputDim: hiddenSize }),
        tf.layers.lstm({ ...cell, returnSequences: true }),
        tf.layers.lstm({ ...cell }),
        tf.layers.dense({ units: classes }),
      ],
    });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: ({ learningRate }) => ({
    kind: 'adamw',
    learningRate,
    epsilon: 1e-8,
    weightDecay: { rate: 0.01, except: ['*/bias'] },
  }),
  data: ({ parameters: { sequenceLength, vocabularySize, classes }, seed }) => {
    const numSamples = 4096;
    const random = generator(seed);
    const x = new Int32Array(numSamples * sequenceLength).map(() => random() * vocabularySize);
    const y = new Int32Array(numSamples).map((_, sample) => (x[(sample + 1) * sequenceLength - 1] as number) % classes);
    return { numSamples, x, y };
  },
});
