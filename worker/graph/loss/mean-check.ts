/**
 * Checks numerically that a custom loss is a mean over samples. On a small random batch, the sum and the count of each
 * of its terms must equal those of the batch's parts, added up. The same function has the same gradient.
 */
import { override } from '../../engine/override.ts';
import { generator } from '../../engine/random.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { type Tensor, tf } from '../../engine/tf.ts';
import { type Mean, toRatio } from './mean.ts';

/** The arguments of a custom loss. `y` and `prediction` may be lists or records of tensors. */
export interface LossArguments {
  y: unknown;
  prediction: unknown;
  weight: Tensor | undefined;
}

export type CustomLoss = (given: LossArguments) => Mean[];

/** Consecutive samples of a batch. */
export interface Run {
  start: number;
  size: number;
}

/** Maps the length of an axis of a sample to its length in the random batch. */
type Shortening = (length: number) => number;

/** Probabilities are valid input for most losses. Larger values also reach those that are flat near zero. */
const valueRanges = [
  { min: 0.05, max: 0.95 },
  { min: -10, max: 10 },
];
const shortLength = 4;
const maxElementsPerSample = 2 ** 20;
const relativeTolerance = 1e-4;
/** A term that is summed over the batch grows with it, so a large batch reveals one that has a small coefficient. */
const largeSplit = [128, 128];
const maxElementsForLargeSplit = shortLength ** 3;

const sumOf = (values: readonly number[]) => values.reduce((sum, value) => sum + value, 0);

/**
 * Returns why the loss cannot be computed from parts of a batch, or undefined if it can.
 * @param like arguments with the real shapes and dtypes; their values are not read
 * @param smallestRun the fewest samples with which the job calls the loss
 */
export function whyNoMean(loss: CustomLoss, like: LossArguments, smallestRun: number): string | undefined {
  const smallSplit = [Math.min(2, smallestRun), 3];
  using _random = override(Math, { random: rejectRandomNumbers });
  let problem = 'its inputs are too large';
  for (const shorten of shorteningsFor(like)) {
    try {
      const splits =
        elementsPerSample(like, shorten) <= maxElementsForLargeSplit ? [smallSplit, largeSplit] : [smallSplit];
      const errors = splits.flatMap((sizes) =>
        valueRanges.map((range) =>
          tf.tidy(() => splitError(loss, randomBatch(like, sumOf(sizes), shorten, range), sizes)),
        ),
      );
      if (errors.some((error) => error > relativeTolerance)) return 'the loss is no mean over samples';
      if (!errors.every(Number.isNaN)) return undefined;
      problem = 'its result is not finite';
    } catch (error) {
      problem = (error as Error).message;
    }
  }
  return `the loss may be no mean over samples, which could not be checked on random inputs (${problem})`;
}

function rejectRandomNumbers(): never {
  throw new Error('it draws random numbers');
}

/**
 * The logits of a language model are too large to check, so long axes are shortened. A loss that has the number of
 * classes or another length written into it then throws, and gets more of the real shape.
 */
function shorteningsFor(like: LossArguments): Shortening[] {
  const classes = tensorsOf(like.prediction).map(({ shape }) => shape.at(-1));
  const allAxes: Shortening = (length) => Math.min(length, shortLength);
  const allButClasses: Shortening = (length) => (classes.includes(length) ? length : allAxes(length));
  const noAxis: Shortening = (length) => length;
  return [allAxes, allButClasses, noAxis].filter((shorten) => elementsPerSample(like, shorten) <= maxElementsPerSample);
}

/** In the largest argument. */
function elementsPerSample(like: LossArguments, shorten: Shortening): number {
  return Math.max(...tensorsOf(like).map(({ shape }) => elementsOf(shape.slice(1).map(shorten))));
}

/** Each sample has its own scale. Otherwise their means would be alike, and hide a nonlinear function of them. */
function randomBatch(like: LossArguments, samples: number, shorten: Shortening, range: { min: number; max: number }) {
  const random = generator(0);
  return mapTensors(like, ({ shape, dtype }) => {
    const sampleShape = shape.slice(1).map(shorten);
    const perSample = elementsOf(sampleShape);
    const values = Array.from({ length: samples * perSample }, (_, at) => {
      // Any table has the rows 0 and 1.
      if (dtype !== 'float32') return Math.round(random());
      const scale = (1 + Math.floor(at / perSample)) / samples;
      return scale * (range.min + (range.max - range.min) * random());
    });
    return tf.tensor(values, [samples, ...sampleShape], dtype);
  }) as LossArguments;
}

/** The largest relative difference between a sum or count of the batch and that of its parts. NaN if not finite. */
function splitError(loss: CustomLoss, batch: LossArguments, partSizes: readonly number[]): number {
  const totalsOf = (run: Run) =>
    loss(samplesOf(batch, run))
      .map((mean) => toRatio(mean, run.size))
      .flatMap(({ sum, count }) => [sum.dataSync()[0]!, count.dataSync()[0]!]);
  const ofBatch = totalsOf({ start: 0, size: sumOf(partSizes) });
  const ofParts = partSizes.map((size, at) => totalsOf({ start: sumOf(partSizes.slice(0, at)), size }));
  const errors = ofBatch.map((total, at) => {
    const added = ofParts.reduce((sum, part) => sum + part[at]!, 0);
    const magnitude = ofParts.reduce((sum, part) => sum + Math.abs(part[at]!), Math.abs(total));
    return magnitude === 0 ? 0 : Math.abs(total - added) / magnitude;
  });
  return Math.max(...errors);
}

/** Takes the same samples from each tensor. */
export function samplesOf(batch: LossArguments, { start, size }: Run): LossArguments {
  const slice = (tensor: Tensor) => (tensor.shape[0] === size ? tensor : tf.slice(tensor, start, size));
  return mapTensors(batch, slice) as LossArguments;
}

/** Keeps the nesting of lists and records. */
function mapTensors(value: unknown, map: (tensor: Tensor) => Tensor): unknown {
  if (value === undefined) return undefined;
  if (value instanceof tf.Tensor) return map(value);
  if (Array.isArray(value)) return value.map((each) => mapTensors(each, map));
  return Object.fromEntries(Object.entries(value as object).map(([name, each]) => [name, mapTensors(each, map)]));
}

function tensorsOf(value: unknown): Tensor[] {
  return value instanceof tf.Tensor ? [value] : Object.values(value ?? {}).flatMap(tensorsOf);
}
