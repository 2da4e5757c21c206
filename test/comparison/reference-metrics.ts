import { type LayersModel, type Tensor, tf } from '../../worker/engine/tf.ts';
import { oneHot } from '../../worker/graph/loss/loss.ts';
import { withOutputMasks } from '../../worker/graph/loss/masks.ts';
import { stockLossOf } from '../../worker/graph/testing/stock-loss.ts';
import type { BatchData } from '../../worker/program/define.ts';
import { programOf, validationDataOf } from './program.ts';
import { scores } from './reference.ts';
import { applyStockLayers } from './stock-layers.ts';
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
  const outputs = withOutputMasks(applyStockLayers(model, x, false));
  const [predictions, mask] = [outputs.predictions[0] as Tensor, outputs.masks[0]];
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
    return stockLossOf({ program, batchSize: samples }, model, batch).fn(scores(testCase, prediction), [mask]);
  };
  const isBinary = loss === 'sigmoidCrossEntropy';
  const accuracy = (yTrue: Tensor, prediction: Tensor) =>
    isBinary
      ? tf.metrics.binaryAccuracy(yTrue, tf.sigmoid(scores(testCase, prediction)))
      : tf.metrics.categoricalAccuracy(yTrue, prediction);
  const { meanSquaredError, meanAbsoluteError } = tf.metrics;
  const metrics = [accuracy, meanSquaredError, meanAbsoluteError];
  model.compile({ optimizer: 'sgd', loss: lossOfBatch, metrics });
  // `evaluate` ignores masks.
  const results =
    mask === undefined
      ? [model.evaluate(x, y, { batchSize })].flat()
      : [lossOfBatch(y, predictions), ...metrics.map((metric) => meanOfUnmasked(metric(y, predictions), mask))];
  const found = results.map((value) => value.dataSync()[0] as number);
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

function meanOfUnmasked(values: Tensor, mask: Tensor): Tensor {
  const perPosition = tf.mean(tf.reshape(values, [...mask.shape, -1]), -1);
  return tf.div(tf.sum(tf.mul(perPosition, mask)), tf.maximum(tf.sum(mask), 1));
}

/** Whether rounding could change any predicted class. */
function isClose(answers: Tensor, isBinary: boolean): boolean {
  if (isBinary) return answers.dataSync().some((logit) => Math.abs(logit) < tieMargin);
  if (answers.shape.at(-1) === 1) return false;
  const best = tf.topk(answers, 2).values.dataSync();
  return best.some((value, at) => at % 2 === 1 && (best[at - 1] as number) - value < tieMargin);
}
