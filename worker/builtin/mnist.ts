import { z } from 'zod';
import { generator } from '../engine/random.ts';
import { type Batch, type DataContext, defineTraining } from '../program/define.ts';
import { permutation } from '../program/permutation.ts';
import { type Digits, pixelsPerDigit, readDigits } from './digits.ts';

const side = 28;
const validationSize = 1500;
/** Maximum random translation of a training digit, in pixels. */
const maxShift = 2;

/** A small CNN for handwritten digits. 1,500 of the 10,000 samples are used for validation. */
export default defineTraining({
  parameters: z.object({
    learningRate: z.number().positive().default(0.01),
  }),
  model: (tf) =>
    tf.sequential({
      layers: [
        tf.layers.conv2d({ inputShape: [28, 28, 1], filters: 8, kernelSize: 5, padding: 'same', activation: 'relu' }),
        tf.layers.maxPooling2d({ poolSize: 2 }),
        tf.layers.conv2d({ filters: 16, kernelSize: 5, padding: 'same', activation: 'relu' }),
        tf.layers.maxPooling2d({ poolSize: 2 }),
        tf.layers.flatten(),
        tf.layers.dense({ units: 10 }),
      ],
    }),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: ({ learningRate }) => ({ kind: 'adam', learningRate }),
  data(context) {
    const size = allDigits().count - validationSize;
    // Each epoch drops its last, incomplete batch.
    return Object.assign(trainingBatches(context), {
      numSamples: size - (size % context.globalBatchSize),
    });
  },
  validation: {
    *data() {
      const digits = allDigits();
      const test = permutation(digits.count, 0).subarray(0, validationSize);
      for (let first = 0; first < validationSize; first += 250) yield pick(digits, test.subarray(first, first + 250));
    },
    metrics: ['accuracy'],
    everySteps: 50,
  },
});

function* trainingBatches({
  rank,
  batchSize,
  globalBatchSize,
  seed,
  startStep,
  startSample,
}: DataContext<unknown>): Generator<Batch> {
  const digits = allDigits();
  const training = permutation(digits.count, 0).subarray(validationSize);
  const stepsPerEpoch = Math.floor(training.length / globalBatchSize);
  if (stepsPerEpoch === 0) throw new Error(`globalBatchSize exceeds the ${training.length} training digits; lower it`);
  const epochSamples = stepsPerEpoch * globalBatchSize;
  let shuffled = { epoch: -1, order: new Uint32Array() };
  const digitAt = (position: number) => {
    const epoch = Math.floor(position / epochSamples);
    if (epoch !== shuffled.epoch) shuffled = { epoch, order: permutation(training.length, seed, epoch) };
    return training[shuffled.order[position % epochSamples] as number] as number;
  };
  for (let step = startStep, first = startSample + rank * batchSize; ; step++, first += globalBatchSize) {
    const chosen = Array.from({ length: batchSize }, (_, i) => digitAt(first + i));
    yield pick(digits, chosen, (i) => shiftOf(generator(seed, step, rank * batchSize + i)));
  }
}

let known: Digits | undefined;

/** Reads the digits once per thread. */
function allDigits(): Digits {
  known ??= readDigits();
  return known;
}

type Shift = readonly [rows: number, columns: number];

const noShift: Shift = [0, 0];

function shiftOf(random: () => number): Shift {
  const pixels = () => Math.floor(random() * (2 * maxShift + 1)) - maxShift;
  return [pixels(), pixels()];
}

function pick(digits: Digits, indices: ArrayLike<number>, shift: (i: number) => Shift = () => noShift): Batch {
  const x = new Float32Array(indices.length * pixelsPerDigit);
  const y = new Int32Array(indices.length);
  for (let i = 0; i < indices.length; i++) {
    const digit = indices[i] as number;
    copyShifted(x, i * pixelsPerDigit, digits.pixels, digit * pixelsPerDigit, shift(i));
    y[i] = digits.labels[digit] as number;
  }
  return { x, y };
}

const greys = Float32Array.from({ length: 256 }, (_, grey) => grey / 255);

/** Copies a digit into `target`, shifted by `down` rows and `right` columns. `target` must be filled with zeros. */
function copyShifted(target: Float32Array, to: number, pixels: Uint8Array, from: number, [down, right]: Shift): void {
  const top = Math.max(0, down);
  const bottom = side + Math.min(0, down);
  const left = Math.max(0, right);
  const end = side + Math.min(0, right);
  for (let row = top; row < bottom; row++) {
    const offset = to + row * side;
    const source = from + (row - down) * side - right;
    for (let column = left; column < end; column++) {
      target[offset + column] = greys[pixels[source + column] as number] as number;
    }
  }
}
