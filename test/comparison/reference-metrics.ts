import { type LayersModel, type Tensor, tf } from '../../worker/engine/tf.ts';
import { oneHot } from '../../worker/graph/loss/loss.ts';
import { stockLossOf } from '../../worker/graph/stock/stock-loss.ts';
import type { BatchData } from '../../worker/program/define.ts';
import { programOf, validationDataOf } from './program.ts';
import { scores } from './reference.ts';
import type { TestCase } from './test-case.ts';

/** Two scores closer than this may be ordered differently in float32. */
const tieMargin = 1e-4;

/**
 * Validation metrics according to `model.evaluate`. Empty for a second output or for sample weights, which it does not
 * support. Accuracy is omitted if it could depend on rounding.
 */
export function referenceMetrics(testCase: TestCase, model: LayersModel): Record<string, number> {
  const { second, isWeighted = false, loss, batchSize, input, indicesBelow } = testCase;
  if (second !== undefined || isWeighted) return {};
  const batches = validationDataOf(testCase);
  const together = (part: 'x' | 'y') => batches.flatMap((batch) => Array.from(batch[part] as BatchData));
  const x = tf.tensor(together('x'), [batchSize + 1, ...input], indicesBelow === undefined ? 'float32' : 'int32');
  const predictions = model.apply(x, { training: false }) as Tensor;
  const isOfClasses = loss === 'sparseSoftmaxCrossEntropy';
  const labels = together('y');
  const { shape } = predictions;
  const y = isOfClasses
    ? oneHot(tf.tensor(labels, shape.slice(0, -1), 'int32'), predictions)
    : tf.tensor(labels, shape, 'float32');

  const lossOfBatch = (yTrue: Tensor, prediction: Tensor): Tensor => {
    const program = programOf(isOfClasses ? { ...testCase, loss: 'softmaxCrossEntropy' } : testCase);
    const [samples = 1] = prediction.shape;
    const batch = { x: new Float32Array(), y: yTrue.dataSync() as Float32Array };
    return stockLossOf({ program, batchSize: samples }, model, batch).fn(scores(testCase, prediction));
  };
  const isBinary = loss === 'sigmoidCrossEntropy';
  const accuracy = (yTrue: Tensor, prediction: Tensor) =>
    isBinary
      ? tf.metrics.binaryAccuracy(yTrue, tf.sigmoid(scores(testCase, prediction)))
      : tf.metrics.categoricalAccuracy(yTrue, prediction);
  const { meanSquaredError, meanAbsoluteError } = tf.metrics;
  model.compile({ optimizer: 'sgd', loss: lossOfBatch, metrics: [accuracy, meanSquaredError, meanAbsoluteError] });
  const found = [model.evaluate(x, y, { batchSize })].flat().map((value) => value.dataSync()[0] as number);
  const [meanLoss = 0, right = 0, squared = 0, absolute = 0] = found;
  const isClear =
    isBinary || loss.endsWith('oftmaxCrossEntropy') ? !isClose(scores(testCase, predictions), isBinary) : false;
  return {
    loss: meanLoss,
    meanSquaredError: squared,
    meanAbsoluteError: absolute,
    ...(isClear && { accuracy: right }),
  };
}

/** Whether rounding could change any predicted class. */
function isClose(answers: Tensor, isBinary: boolean): boolean {
  if (isBinary) return answers.dataSync().some((logit) => Math.abs(logit) < tieMargin);
  if (answers.shape.at(-1) === 1) return false;
  const best = tf.topk(answers, 2).values.dataSync();
  return best.some((value, at) => at % 2 === 1 && (best[at - 1] as number) - value < tieMargin);
}
