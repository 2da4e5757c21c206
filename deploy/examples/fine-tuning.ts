import { readDigits } from '@hayate/worker/builtin/digits.ts';
import { type Batch, defineTraining } from 'hayate';
import { z } from 'zod';

/**
 * Classifies five of the ten handwritten digits. A model pretrained on 0 to 4 (`from`) learns 5 to 9 from few examples:
 * the convolutions are frozen, and only the last layer, which has a different name, is trained from scratch.
 */
export default defineTraining({
  parameters: z.object({
    /** The first of the five digits. */
    first: z.int().min(0).max(5),
    /** Source of the pretrained weights: a model.json or safetensors file, or `job:NAME`. */
    from: z.string().optional(),
  }),
  initialWeights: ({ from }) => from,
  model: (tf, { first, from }) => {
    const trainable = from === undefined;
    return tf.sequential({
      layers: [
        tf.layers.conv2d({
          inputShape: [28, 28, 1],
          filters: 8,
          kernelSize: 5,
          activation: 'relu',
          name: 'edges',
          trainable,
        }),
        tf.layers.maxPooling2d({ poolSize: 2 }),
        tf.layers.conv2d({ filters: 16, kernelSize: 5, activation: 'relu', name: 'strokes', trainable }),
        tf.layers.maxPooling2d({ poolSize: 2 }),
        tf.layers.flatten(),
        tf.layers.dense({ units: 5, name: `digits-from-${first}` }),
      ],
    });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'adam', learningRate: 0.01 }),
  *data({ parameters: { first }, rank, batchSize, globalBatchSize, startSample }) {
    const { training } = fiveDigits(first);
    for (let at = startSample; ; at += globalBatchSize) yield training(at + rank * batchSize, batchSize);
  },
  validation: {
    data: ({ parameters: { first } }) => [fiveDigits(first).validationData(0, 400)],
    metrics: ['accuracy'],
  },
});

/** Returns batch functions for the digits `first` to `first` + 4. Every tenth sample is used for validation. */
function fiveDigits(first: number) {
  const { pixels, labels } = readDigits();
  const selected = Array.from(labels.keys()).filter((at) => labels[at]! >= first && labels[at]! < first + 5);
  // The samples are sorted by label. A stride that is coprime to their count shuffles them.
  const shuffled = selected.map((_, at) => selected[(at * 1009) % selected.length]!);
  const batchesOf =
    (indices: readonly number[]) =>
    (from: number, count: number): Batch => {
      const chosen = Array.from({ length: count }, (_, i) => indices[(from + i) % indices.length]!);
      return {
        x: Float32Array.from(
          chosen.flatMap((at) => [...pixels.subarray(at * 784, (at + 1) * 784)]),
          (grey) => grey / 255,
        ),
        y: Int32Array.from(chosen, (at) => labels[at]! - first),
      };
    };
  return {
    training: batchesOf(shuffled.filter((_, at) => at % 10 > 0)),
    validationData: batchesOf(shuffled.filter((_, at) => at % 10 === 0)),
  };
}
