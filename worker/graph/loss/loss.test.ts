import assert from 'node:assert/strict';
import { captureBackend } from '../../engine/capture/capture-backend.ts';
import { generator } from '../../engine/random.ts';
import { type Tensor, tf } from '../../engine/tf.ts';
import type { Batch, Loss, LossFunction, LossName, TrainingProgram } from '../../program/define.ts';
import { captureTraining } from '../capture.ts';
import { stockLossOf } from '../testing/stock-loss.ts';

const [rows, classes] = [5, 3];
const random = generator(7);
const shares = Float32Array.from({ length: rows * classes }, () => 0.1 + 0.8 * random());

/** The loss for fixed predictions in (0, 1). Cross-entropy losses treat them as logits. */
function lossOf(loss: Loss, batch: Omit<Batch, 'x'>, prediction: Tensor = tf.tensor(shares, [rows, classes])): number {
  const model = tf.sequential({ layers: [tf.layers.dense({ inputShape: [4], units: classes })] });
  const scores = stockLossOf({ program: { loss }, batchSize: rows }, model, { x: new Float32Array(), ...batch });
  return scores.fn(prediction).dataSync()[0] as number;
}

const near = (actual: number, expected: number) =>
  assert.ok(
    Math.abs(actual - expected) < 1e-5 * Math.max(1, Math.abs(expected)),
    `got ${actual}, expected ${expected}`,
  );

describe('built-in losses', () => {
  before(async () => {
    await captureBackend(); // also selects the TensorFlow.js CPU backend
  });
  const y = Float32Array.from({ length: rows * classes }, () => 0.1 + 0.8 * random());
  const labels = Float32Array.from([0, 2, 1, 1, 0]);
  const oneHot = Float32Array.from({ length: rows * classes }, (_, at) =>
    Number(labels[Math.floor(at / classes)] === at % classes),
  );

  const inKeras: Readonly<Partial<Record<LossName, string>>> = {
    meanSquaredError: 'meanSquaredError',
    meanAbsoluteError: 'meanAbsoluteError',
    meanAbsolutePercentageError: 'meanAbsolutePercentageError',
    meanSquaredLogarithmicError: 'meanSquaredLogarithmicError',
    logCosh: 'logcosh',
    hinge: 'hinge',
    squaredHinge: 'squaredHinge',
    categoricalHinge: 'categoricalHinge',
    kullbackLeiblerDivergence: 'kullbackLeiblerDivergence',
    poisson: 'poisson',
    cosineProximity: 'cosineProximity',
  };
  for (const [name, theirs] of Object.entries(inKeras)) {
    it(`match tf.layers: ${name}`, () => {
      const x = tf.input({ shape: [classes] });
      const compiled = tf.model({
        inputs: x,
        outputs: tf.layers.activation({ activation: 'linear' }).apply(x) as typeof x,
      });
      compiled.compile({ optimizer: 'sgd', loss: theirs });
      const [losses] = (compiled as unknown as { lossFunctions: [(y: Tensor, p: Tensor) => Tensor] }).lossFunctions;
      const each = losses(tf.tensor(y, [rows, classes]), tf.tensor(shares, [rows, classes]));
      near(lossOf(name as LossName, { y }), tf.mean(each).dataSync()[0] as number);
    });
  }

  it('match tf.losses: huber and cosineDistance', () => {
    const [truth, prediction] = [y, shares].map((data) => tf.tensor(data, [rows, classes])) as [Tensor, Tensor];
    near(lossOf('huber', { y }), tf.losses.huberLoss(truth, prediction).dataSync()[0] as number);
    near(lossOf('cosineDistance', { y }), tf.losses.cosineDistance(truth, prediction, -1).dataSync()[0] as number);
  });

  it('apply sample weights and class weights', () => {
    const weight = Float32Array.of(1, 0, 2, 0.5, 3);
    const scores = tf.tensor(shares, [rows, classes]);
    const each = tf.neg(tf.sum(tf.mul(tf.tensor(oneHot, [rows, classes]), tf.logSoftmax(scores)), -1)).dataSync();
    const mean = (factor: (row: number) => number) =>
      Array.from(each).reduce((sum, loss, row) => sum + loss * factor(row), 0) / rows;
    const ofClass = (row: number) => [1, 5, 2][labels[row] as number] as number;
    const classWeight = { 1: 5, 2: 2 };
    near(
      lossOf('softmaxCrossEntropy', { y: oneHot, sampleWeight: weight }),
      mean((row) => weight[row] as number),
    );
    near(lossOf({ fn: 'softmaxCrossEntropy', classWeight }, { y: oneHot }), mean(ofClass));
    near(
      lossOf({ fn: 'sparseSoftmaxCrossEntropy', classWeight }, { y: labels, sampleWeight: weight }),
      mean((row) => ofClass(row) * (weight[row] as number)),
    );
  });

  it('smooth labels as tf.losses does', () => {
    const [truth, scores] = [oneHot, shares].map((data) => tf.tensor(data, [rows, classes])) as [Tensor, Tensor];
    for (const name of ['softmaxCrossEntropy', 'sigmoidCrossEntropy'] as const) {
      const expected = tf.losses[name](truth, scores, undefined, 0.2).dataSync()[0] as number;
      near(lossOf({ fn: name, labelSmoothing: 0.2 }, { y: oneHot }), expected);
    }
  });
});

describe('a custom loss function', () => {
  const capture = (loss: LossFunction) => {
    const program: TrainingProgram = {
      model: (tf) => tf.sequential({ layers: [tf.layers.dense({ inputShape: [4], units: 3 })] }),
      loss,
      optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
      data: () => [],
    };
    return captureTraining({ program, parameters: {}, batchSize: 8, seed: 1 });
  };

  it('is named in errors, along with the shape of its y', async () => {
    const ofClasses = capture((tf, y, scores) =>
      tf.losses.softmaxCrossEntropy(tf.oneHot(tf.cast(y, 'int32'), 3), scores),
    );
    await assert.rejects(ofClasses, /loss, whose y has shape \[8, 3\] and type float32, failed: .*Shapes/);
  });

  it('receives y in the form of the data: indices, scalars, vectors or a record', () => {
    const seen = (y: Batch['y']): unknown => {
      let given: unknown;
      const loss = (_: unknown, truth: Tensor | Record<string, Tensor>, prediction: Tensor) => {
        const shapeOf = ({ shape, dtype }: Tensor) => `${dtype} ${shape.join()}`;
        given =
          truth instanceof tf.Tensor
            ? shapeOf(truth)
            : Object.fromEntries(Object.entries(truth).map(([name, each]) => [name, shapeOf(each)]));
        return tf.mean(prediction);
      };
      lossOf(loss, y === undefined ? {} : { y });
      return given;
    };
    assert.equal(seen(new Int32Array(rows)), `int32 ${rows}`);
    assert.equal(seen(new Float32Array(rows * 2)), `float32 ${rows},2`);
    assert.equal(seen(new Float32Array(rows * classes)), `float32 ${rows},${classes}`);
    assert.deepEqual(seen({ mask: new Float32Array(rows), box: new Int32Array(4 * rows) }), {
      mask: `float32 ${rows}`,
      box: `int32 ${rows},4`,
    });
    assert.throws(
      () => seen(new Float32Array(rows + 1)),
      /y has 6 numbers, which cannot be divided among the 5 samples/,
    );
  });

  it('is rejected if it ignores sample weights', () => {
    const weight = new Float32Array(rows);
    const loss = (_: unknown, y: Tensor, prediction: Tensor) => tf.mean(tf.sub(y, prediction));
    assert.throws(() => lossOf(loss, { y: shares, sampleWeight: weight }), /give it a fourth parameter, weight/);
  });

  it('is rejected with advice if it has the Keras signature, without tf', () => {
    const stock = tf.losses.meanSquaredError as never;
    assert.throws(
      () => lossOf(stock, { y: shares }),
      /write \(tf, y, prediction\) => tf\.losses\.meanSquaredError\(y, prediction\)$/,
    );
    const inKeras = (yTrue: Tensor, yPred: Tensor) => tf.mean(tf.sub(yTrue, yPred));
    assert.throws(() => lossOf(inKeras as never, { y: shares }), /write it as \(tf, y, prediction\) => …$/);
    const own: LossFunction = (_tf, labels, prediction) => tf.matMul(labels, prediction);
    assert.throws(() => lossOf(own, { y: shares }), /failed: (?!.*write).*$/);
  });

  it('must return a tensor', async () => {
    for (const returned of [3, undefined, Promise.resolve()]) {
      await assert.rejects(
        capture(() => returned as never),
        /loss must return a tensor that holds one number, not /,
      );
    }
  });
});
