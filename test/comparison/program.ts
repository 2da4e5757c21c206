import { generator } from '../../worker/engine/random.ts';
import { tf } from '../../worker/engine/tf.ts';
import { withArrays } from '../../worker/graph/example.ts';
import type { Batch, BatchData, Loss, TrainingProgram } from '../../worker/program/define.ts';
import { type Described, modelOf, ownLoss, secondOf, shapeAfter } from './described.ts';

/** Losses of logarithms and shares. */
const ofPositive: ReadonlySet<string> = new Set([
  'kullbackLeiblerDivergence',
  'meanAbsolutePercentageError',
  'meanSquaredLogarithmicError',
  'poisson',
]);

/** The described training as a user would write it. */
export function programOf(described: Described): TrainingProgram {
  const { optimizer } = described;
  return {
    model: () => modelOf(tf, described),
    loss: lossOf(described),
    optimizer: () => optimizer,
    *data({ startStep }) {
      for (let step = startStep; ; step++) yield batchOf(described, step);
    },
    validation: {
      data: () => validationDataOf(described),
      metrics: ['accuracy', 'meanSquaredError', 'meanAbsoluteError'],
    },
  };
}

function lossOf({ loss, lossSettings, second }: Described): Loss {
  const of = loss === 'own' ? ownLoss : loss;
  const main = lossSettings === undefined ? of : { fn: of, ...lossSettings };
  return second === undefined ? main : { main, second: { fn: second.loss, weight: second.weight } };
}

/** Two batches of different sizes, if a batch has more than one sample. */
export function validationDataOf(described: Described): Batch[] {
  const { batchSize } = described;
  const first = withArrays(batchOf(described, 1001), (array) => array.subarray(0, array.length / batchSize));
  return [batchOf(described, 1000), first];
}

/** What is fed in `step` (from 0). */
export function batchOf(described: Described, step: number): Batch {
  const second = secondOf(described);
  const { x, y } = batchOfOne(described, step);
  const random = generator(described.seed, step, 1);
  const weight = Float32Array.from({ length: described.batchSize }, () => 2 * random());
  return {
    x,
    y: second === undefined ? y : { main: y, second: batchOfOne(second, step).y },
    ...(described.isWeighted === true && { sampleWeight: weight }),
  };
}

function batchOfOne(described: Described, step: number): { x: BatchData; y: BatchData } {
  const { seed, batchSize, input, indicesBelow, loss, layers } = described;
  const random = generator(seed, step);
  const output = shapeAfter(tf, input, layers) ?? [];
  const count = (shape: readonly number[]) => shape.reduce((product, size) => product * size, batchSize);
  const x =
    indicesBelow === undefined
      ? Float32Array.from({ length: count(input) }, () => 2 * random() - 1)
      : Int32Array.from({ length: count(input) }, () => Math.floor(indicesBelow * random()));
  const classes = output.at(-1) ?? 1;
  const labels = Int32Array.from({ length: count(output) / classes }, () => Math.floor(classes * random()));
  if (loss === 'sparseSoftmaxCrossEntropy') return { x, y: labels };
  const numberAt = (at: number) => {
    if (loss === 'softmaxCrossEntropy' || loss === 'categoricalHinge')
      return Number(labels[Math.floor(at / classes)] === at % classes);
    if (loss === 'sigmoidCrossEntropy') return Number(random() < 0.5);
    if (loss === 'hinge' || loss === 'squaredHinge') return random() < 0.5 ? -1 : 1;
    return ofPositive.has(loss) ? 0.2 + random() : 2 * random() - 1;
  };
  return { x, y: Float32Array.from({ length: count(output) }, (_, at) => numberAt(at)) };
}
