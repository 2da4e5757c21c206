import { generator } from '../../worker/engine/random.ts';
import { tf } from '../../worker/engine/tf.ts';
import { mapBatch } from '../../worker/graph/example.ts';
import { dataOf } from '../../worker/graph/loss/objective.ts';
import type { Batch, BatchData, Loss, TrainingProgram } from '../../worker/program/define.ts';
import { isRegressionLoss } from '../../worker/program/loss-names.ts';
import { customLoss, modelOf, secondOf, shapeAfter, type TestCase } from './test-case.ts';

/** Losses that need positive targets. */
const needsPositiveTargets: ReadonlySet<string> = new Set([
  'kullbackLeiblerDivergence',
  'meanAbsolutePercentageError',
  'meanSquaredLogarithmicError',
  'poisson',
]);

/** The test case as a user would write it. */
export function programOf(testCase: TestCase): TrainingProgram {
  const { optimizer, loss, second } = testCase;
  // The custom loss has real numbers as targets too.
  const isRegression = loss === 'custom' || [loss, second?.loss].some(isRegressionLoss);
  return {
    model: () => modelOf(tf, testCase),
    loss: lossOf(testCase),
    optimizer: () => optimizer,
    *data({ startStep }) {
      for (let step = startStep; ; step++) yield batchOfStep(testCase, step);
    },
    validation: {
      data: () => validationDataOf(testCase),
      metrics: [...(isRegression ? [] : ['accuracy' as const]), 'meanSquaredError', 'meanAbsoluteError'],
    },
  };
}

function lossOf({ loss, lossSettings, second }: TestCase): Loss {
  const of = loss === 'custom' ? customLoss : loss;
  const main = lossSettings === undefined ? of : { fn: of, ...lossSettings };
  return second === undefined ? main : { main, second: { fn: second.loss, weight: second.weight } };
}

/** A full batch followed by a batch of one sample. */
export function validationDataOf(testCase: TestCase): Batch[] {
  const { batchSize } = testCase;
  const first = mapBatch(
    batchOf(testCase, 1001),
    (array) => array.subarray(0, array.length / batchSize) as typeof array,
  );
  return [batchOf(testCase, 1000), first];
}

/** Joins the micro-batches of the zero-based `step`. */
function batchOfStep(testCase: TestCase, step: number): Batch {
  const { microBatches = 1 } = testCase;
  const parts = Array.from({ length: microBatches }, (_, index) => batchOf(testCase, step * microBatches + index));
  return mapBatch(parts[0]!, (first, feed) => {
    const values = parts.flatMap((part) => [...dataOf(part, feed)!]);
    return first instanceof Int32Array ? Int32Array.from(values) : Float32Array.from(values);
  });
}

/** The micro-batch of a zero-based pass. */
export function batchOf(testCase: TestCase, step: number): Batch {
  const second = secondOf(testCase);
  const { x, y } = batchOfOne(testCase, step);
  const random = generator(testCase.seed, step, 1);
  const weight = Float32Array.from({ length: testCase.batchSize }, () => 2 * random());
  return {
    x,
    y: second === undefined ? y : { main: y, second: batchOfOne(second, step).y },
    ...(testCase.isWeighted === true && { sampleWeight: weight }),
  };
}

function batchOfOne(testCase: TestCase, step: number): { x: BatchData; y: BatchData } {
  const { seed, batchSize, input, indicesBelow, loss, layers } = testCase;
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
    return needsPositiveTargets.has(loss) ? 0.2 + random() : 2 * random() - 1;
  };
  return { x, y: Float32Array.from({ length: count(output) }, (_, at) => numberAt(at)) };
}
