import { type LayersModel, type Tensor, tf } from '../../worker/engine/tf.ts';
import { oneHot } from '../../worker/graph/loss/loss.ts';
import { stockLossOf } from '../../worker/graph/stock/stock-loss.ts';
import type { BatchData } from '../../worker/program/define.ts';
import type { Described } from './described.ts';
import { scores } from './plain.ts';
import { programOf, validationDataOf } from './program.ts';

/** Nearer to each other than this, float32 may have two numbers in another order. */
const closeCall = 1e-4;

/**
 * What `model.evaluate` of TensorFlow.js says of the validation samples; nothing where it cannot say: it knows no weights of samples. Accuracy is
 * left out where rounding may decide.
 */
export function evaluated(described: Described, model: LayersModel): Record<string, number> {
  const { second, isWeighted = false, loss, batchSize, input, indicesBelow } = described;
  if (second !== undefined || isWeighted) return {};
  const batches = validationDataOf(described);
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
    const program = programOf(isOfClasses ? { ...described, loss: 'softmaxCrossEntropy' } : described);
    const [samples = 1] = prediction.shape;
    const batch = { x: new Float32Array(), y: yTrue.dataSync() as Float32Array };
    return stockLossOf({ program, batchSize: samples }, model, batch).of(scores(described, prediction));
  };
  const isBinary = loss === 'sigmoidCrossEntropy';
  const accuracy = (yTrue: Tensor, prediction: Tensor) =>
    isBinary
      ? tf.metrics.binaryAccuracy(yTrue, tf.sigmoid(scores(described, prediction)))
      : tf.metrics.categoricalAccuracy(yTrue, prediction);
  const { meanSquaredError, meanAbsoluteError } = tf.metrics;
  model.compile({ optimizer: 'sgd', loss: lossOfBatch, metrics: [accuracy, meanSquaredError, meanAbsoluteError] });
  const found = [model.evaluate(x, y, { batchSize })].flat().map((value) => value.dataSync()[0] as number);
  const [meanLoss = 0, right = 0, squared = 0, absolute = 0] = found;
  const isClear =
    isBinary || loss.endsWith('oftmaxCrossEntropy') ? !isClose(scores(described, predictions), isBinary) : false;
  return {
    loss: meanLoss,
    meanSquaredError: squared,
    meanAbsoluteError: absolute,
    ...(isClear && { accuracy: right }),
  };
}

/** Whether rounding may make another answer of one of these. */
function isClose(answers: Tensor, isBinary: boolean): boolean {
  if (isBinary) return answers.dataSync().some((logit) => Math.abs(logit) < closeCall);
  if (answers.shape.at(-1) === 1) return false;
  const best = tf.topk(answers, 2).values.dataSync();
  return best.some((value, at) => at % 2 === 1 && (best[at - 1] as number) - value < closeCall);
}
