import { readDigits } from '@hayate/worker/program/builtin/digits.ts';
import { type Batch, defineTraining } from 'hayate';
import { z } from 'zod';

/**
 * Recognises five of the ten handwritten digits. A model that knows `from` 0 to 4 learns 5 to 9 from few examples: its convolutions stay as they are,
 * and only the last layer, which has another name, is new.
 */
export default defineTraining({
  parameters: z.object({
    /** The first of the five digits. */
    first: z.int().min(0).max(5),
    /** Where the convolutions come from: a model.json or safetensors file, or `job:NAME`. */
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
  *data({ parameters: { first }, rank, worldSize, batchSize, startStep }) {
    const { training } = fiveDigits(first);
    for (let step = startStep; ; step++) yield training((step * worldSize + rank) * batchSize, batchSize);
  },
  validation: {
    data: ({ parameters: { first } }) => [fiveDigits(first).validationData(0, 400)],
    metrics: ['accuracy'],
  },
});

/** Functions that make batches of the digits `first` to `first` + 4; every tenth digit is held out. */
function fiveDigits(first: number) {
  const { pixels, labels } = readDigits();
  const wanted = Array.from(labels.keys()).filter((at) => labels[at]! >= first && labels[at]! < first + 5);
  // The digits are sorted; a stride that has no factor in common with their number mixes them.
  const mixed = wanted.map((_, at) => wanted[(at * 1009) % wanted.length] as number);
  const batchesOf =
    (places: readonly number[]) =>
    (from: number, count: number): Batch => {
      const chosen = Array.from({ length: count }, (_, i) => places[(from + i) % places.length] as number);
      return {
        x: Float32Array.from(
          chosen.flatMap((at) => [...pixels.subarray(at * 784, (at + 1) * 784)]),
          (grey) => grey / 255,
        ),
        y: Int32Array.from(chosen, (at) => (labels[at] as number) - first),
      };
    };
  return {
    training: batchesOf(mixed.filter((_, at) => at % 10 > 0)),
    validationData: batchesOf(mixed.filter((_, at) => at % 10 === 0)),
  };
}
