import { existsSync } from 'node:fs';
import { setTimeout } from 'node:timers/promises';
import { defineTraining } from 'hayate';
import { z } from 'zod';

const parameters = z.object({
  validationEverySteps: z.int().default(4),
  /** The one-based step in which the first sample is NaN. */
  poisonedStep: z.int().optional(),
  /** A gate holds back the batch of the one-based `step` until `file` exists: on one rank, or on all ranks. */
  gates: z.array(z.object({ step: z.int(), file: z.string(), rank: z.int().optional() })).default([]),
});

const vocabularySize = 32;
const sequenceLength = 6;
const width = 256;

/** The sample with this index has between 1 and 6 labels. The loss ignores its other positions. */
function sample(index: number) {
  const positions = Array.from({ length: sequenceLength }, (_, at) => at);
  const tokens = positions.map((at) => (7 * index + 3 * at * at) % vocabularySize);
  const labels = tokens.map((token, at) => (at <= index % sequenceLength ? (5 * token + 1) % vocabularySize : -100));
  return { tokens, labels };
}

function batch(firstIndex: number, size: number, isPoisoned = false) {
  const samples = Array.from({ length: size }, (_, at) => sample(firstIndex + at));
  const gains = new Float32Array(size * sequenceLength).fill(1);
  if (isPoisoned) gains[0] = Number.NaN;
  return {
    x: { tokens: Int32Array.from(samples.flatMap(({ tokens }) => tokens)), gains },
    y: Int32Array.from(samples.flatMap(({ labels }) => labels)),
  };
}

/** A small language model with a masked loss, clipping, a schedule and validation. reference.py trains the same one. */
export default defineTraining<z.output<typeof parameters>>({
  parameters,
  model: (tf) => {
    const tokens = tf.input({ name: 'tokens', shape: [sequenceLength], dtype: 'int32' });
    const gains = tf.input({ name: 'gains', shape: [sequenceLength, 1] });
    const embeddings = tf.layers.embedding({ inputDim: vocabularySize, outputDim: width }).apply(tokens);
    let hidden = tf.layers.multiply().apply([embeddings as typeof tokens, gains]);
    for (let layer = 0; layer < 3; layer++)
      hidden = tf.layers.dense({ units: width, activation: 'tanh', useBias: false }).apply(hidden);
    const logits = tf.layers.dense({ units: vocabularySize, useBias: false }).apply(hidden);
    const model = tf.model({ inputs: [tokens, gains], outputs: logits as typeof tokens });
    for (const [number, weight] of model.weights.entries()) {
      const [rows, columns] = weight.shape as [number, number];
      const valueAt = (at: number) => Math.sin(number + at * at) * Math.sqrt(2 / rows);
      weight.write(
        tf.tensor(
          Float32Array.from({ length: rows * columns }, (_, at) => valueAt(at)),
          [rows, columns],
        ),
      );
    }
    return model;
  },
  loss: { fn: 'sparseSoftmaxCrossEntropy', ignoreIndex: -100 },
  optimizer: () => ({ kind: 'sgd', learningRate: (step) => 0.3 * 0.9 ** step, clip: { globalNorm: 1 } }),
  async *data({ parameters: { gates, poisonedStep }, startStep, globalBatchSize, batchSize, rank }) {
    for (let step = startStep + 1; ; step++) {
      const gate = gates.find((each) => each.step === step && (each.rank ?? rank) === rank);
      const isClosed = () => gate !== undefined && !existsSync(gate.file);
      while (isClosed()) await setTimeout(10);
      yield batch((step - 1) * globalBatchSize + rank * batchSize, batchSize, step === poisonedStep && rank === 0);
    }
  },
  validation: {
    schedule: ({ validationEverySteps }) => ({ everySteps: validationEverySteps }),
    data: () => Array.from({ length: 11 }, (_, at) => batch(1000 + at, 1)),
  },
});
