import assert from 'node:assert/strict';
import { feedSpecs, feedsOf } from '../../data/batch.ts';
import { openEngine } from '../../engine/open.ts';
import type { Tensor } from '../../engine/tf.ts';
import { aggregateMetrics } from '../../membership/aggregate.ts';
import type { Batch, LossFunction, TrainingProgram, ValidationOptions } from '../../program/define.ts';
import { captureEvaluation, captureTraining } from '../capture.ts';
import { batchFeeds } from '../graph.ts';
import { runGraph } from '../testing/run-graph.ts';
import { splitStatistics } from './statistics.ts';

interface Job {
  loss: TrainingProgram['loss'];
  /** The rows of the model's output, before its activation. */
  outputs: number[][];
  y: number[];
  sampleWeight?: number[];
  activation?: 'sigmoid';
  metrics?: ValidationOptions['metrics'];
}

/** Traces a job whose model is the identity, as a worker does, and returns its validation metrics. */
async function measure({ loss, outputs, y, sampleWeight, activation, metrics }: Job, validated?: number[]) {
  const units = outputs[0]!.length;
  const dense = { inputShape: [units], units, useBias: false, ...(activation && { activation }) };
  const program: TrainingProgram = {
    model: (tf) => tf.sequential({ layers: [tf.layers.dense(dense)] }),
    loss,
    optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
    data: () => [],
    validation: { data: () => [], ...(metrics && { metrics }) },
  };
  const example: Batch = {
    x: Float32Array.from(outputs.flat()),
    y: Float32Array.from(y),
    ...(sampleWeight && { sampleWeight: Float32Array.from(sampleWeight) }),
  };
  const request = { program, parameters: {}, batchSize: outputs.length, seed: 1, example };
  const { variables } = (await captureTraining(request)).graph;
  const { graph, metrics: layout } = await captureEvaluation({ ...request, variables });
  const fed = feedsOf(feedSpecs(graph), { ...example, y: Float32Array.from(validated ?? y) }, 'the batch');
  const feeds = Object.fromEntries(batchFeeds(graph).map(({ name }, at) => [name, fed[at]!]));
  const identity = Float32Array.from({ length: units * units }, (_, at) => Number(at % (units + 1) === 0));
  const [numbers = []] = runGraph(await openEngine('wasm'), graph, { variables: [identity], feeds }).outputs;
  return aggregateMetrics([splitStatistics(layout, numbers)]);
}

const assertNear = (actual: number | undefined, expected: number) =>
  assert.ok(Math.abs(actual! - expected) < 1e-5, `${actual} instead of ${expected}`);

describe('A custom loss or metric', () => {
  // The errors are 1, 2 and 3.
  const regression = { outputs: [[1], [2], [3]], y: [2, 4, 6], sampleWeight: [1, 0, 2] };
  const column = (tensor: Tensor) => tensor.reshape([-1, 1]);
  const asItIs = (tensor: Tensor) => tensor;

  /** `fix` receives the operand that the error's advice names. */
  const mistakes: Record<string, { lossOf: (fix: typeof column) => LossFunction; right: number }> = {
    'a squeezed prediction': {
      lossOf: (fix) => (tf, y, p, _weight) => tf.mean(tf.squaredDifference(y, fix(tf.reshape(p, [-1])))),
      right: 14 / 3,
    },
    'sample weights': {
      lossOf: (fix) => (_, y, p, weight) => y.sub(p).square().mul(fix(weight)).mean(),
      right: 19 / 3,
    },
    'the weights of tf.losses': {
      lossOf: (fix) => (tf, y, p, weight) =>
        tf.div(tf.losses.absoluteDifference(y, p, fix(weight), tf.Reduction.SUM), y.shape[0]),
      right: 7 / 3,
    },
    'the condition of where': {
      lossOf: (fix) => (tf, y, p, weight) =>
        tf.mean(tf.where(fix(tf.greater(weight, 0)), tf.sub(y, p), tf.zerosLike(p))),
      right: 4 / 3,
    },
    'a batch size that is hard-coded': {
      lossOf: (fix) => (tf, y, p, _weight) => tf.mean(tf.sub(y, fix(tf.reshape(p, [3])))),
      right: 2,
    },
  };
  for (const [name, { lossOf, right }] of Object.entries(mistakes))
    it(`is refused if it pairs all samples through ${name}, and is right after the advised reshape`, async () => {
      await assert.rejects(measure({ ...regression, loss: lossOf(asItIs) }), (error: Error) => {
        assert.match(error.message, /shape \[n\] against one of shape \[n, 1\].* tf\.reshape\(tensor, \[-1, 1\]\)/);
        assert.match((error.cause as Error).stack!, /own-loss\.test\.ts:\d+/);
        return true;
      });
      assertNear((await measure({ ...regression, loss: lossOf(column) }))['loss'], right);
    });

  it('is refused as a metric too', async () => {
    const job = (fix: typeof column): Job => ({
      ...regression,
      loss: 'mse',
      metrics: [{ error: (tf, y, p) => tf.mean(tf.abs(tf.sub(y, fix(tf.reshape(p, [-1]))))) }],
    });
    await assert.rejects(measure(job(asItIs)), /the metric error broadcasts a tensor of shape \[n\]/);
    assertNear((await measure(job(column)))['error'], 2);
  });

  it('may weight three classes in a batch of three, but not by its sample weights', async () => {
    const job = { outputs: [0, 1, 2].map(() => [0, 0, 0]), y: [1, 2, 3, 0, 0, 0, 0, 0, 0], sampleWeight: [1, 10, 100] };
    const byClass: LossFunction = (tf, y, p, _weight) => tf.mean(tf.mul(tf.sub(y, p), tf.tensor1d([1, 10, 100])));
    assertNear((await measure({ ...job, loss: byClass }))['loss'], 321 / 9);
    // `mul` checks the shapes in its kernel, and `maximum` before it.
    for (const op of ['mul', 'maximum'] as const) {
      const bySample: LossFunction = (tf, y, p, weight) => tf.mean(tf[op](tf.sub(y, p), weight));
      await assert.rejects(measure({ ...job, loss: bySample }), /shape \[n\] against one of shape \[n, 3\]/);
    }
  });

  it('may compare all pairs of two matrices, but not of two columns', async () => {
    const loss: LossFunction = (tf, y, p, _weight) => tf.mean(tf.square(tf.sub(tf.expandDims(y, 1), p)));
    const outputs = [0, 1, 2].map((value) => [value, value]);
    assertNear((await measure({ outputs, y: outputs.flat(), loss }))['loss'], 12 / 9);
    await assert.rejects(measure({ ...regression, loss }), /shape \[n, 1\] against one of shape \[n, 1, 1\]/);
  });

  it('may not compare all pairs through an axis that it has not added', async () => {
    const loss: LossFunction = (tf, y, p, _weight) => {
      const labels = tf.cast(tf.slice(y, [0, 0], [-1, 1]), 'int32');
      return tf.mean(tf.mul(tf.oneHot(labels, 2, 1, 0, 'float32'), p));
    };
    const outputs = [0, 1, 1].map((value) => [value, value]);
    await assert.rejects(
      measure({ outputs, y: outputs.flat(), loss }),
      /shape \[n, 2\] against one of shape \[n, 1, 2\]/,
    );
  });

  // The mean of the squared differences of all nine pairs of 1, 2 and 3.
  const pairwise: Record<string, LossFunction> = {
    'a column against a row': (tf, y, p, _weight) =>
      tf.mean(tf.squaredDifference(p, tf.reshape(tf.div(y, 2), [1, -1]))),
    'two views of one tensor': (tf, _y, p, _weight) => tf.mean(tf.squaredDifference(p, tf.reshape(p, [-1]))),
    'one sum with and without its axis': (tf, _y, p, _weight) =>
      tf.mean(tf.squaredDifference(tf.sum(p, 1, true), tf.sum(p, 1))),
    'the advised expandDims': (tf, y, p, _weight) =>
      tf.mean(tf.squaredDifference(p, tf.expandDims(y.div(2).reshape([-1]), 0))),
  };
  for (const [name, loss] of Object.entries(pairwise))
    it(`may compare all pairs as ${name}`, async () =>
      assertNear((await measure({ ...regression, loss }))['loss'], 12 / 9));
});

describe('A built-in metric with a custom loss', () => {
  const fn: LossFunction = (tf, y, p) => tf.mean(tf.squaredDifference(y, p));
  const binary = {
    outputs: [[0.2], [0.7], [0.9], [-1]],
    y: [1, 1, 1, 0],
    metrics: ['recall', 'auc'],
  } satisfies Partial<Job>;

  it('is refused for one unit, until fromLogits or a sigmoid says where to cut', async () => {
    await assert.rejects(measure({ ...binary, loss: fn }), /has recall, which needs a threshold.* fromLogits: true/);
    assertNear((await measure({ ...binary, loss: { fn, fromLogits: true } }))['recall'], 1);
    assertNear((await measure({ ...binary, loss: { fn, fromLogits: false } }))['recall'], 2 / 3);
    assertNear((await measure({ ...binary, loss: fn, activation: 'sigmoid' }))['recall'], 1);
    assertNear((await measure({ ...binary, loss: fn, metrics: ['auc'] }))['auc'], 1);
    const contradiction: Job = { ...binary, loss: { fn, fromLogits: true }, activation: 'sigmoid' };
    await assert.rejects(measure(contradiction), /remove either fromLogits or the activation/);
  });

  it('takes the argmax while the rows of y sum to 1, and otherwise needs a sigmoid', async () => {
    const job = {
      loss: fn,
      outputs: [
        [2, 1, -1],
        [-1, 1, 2],
      ],
      metrics: ['accuracy'],
    } satisfies Partial<Job>;
    const [oneHot, severalLabels] = [
      [1, 0, 0, 0, 1, 0],
      [1, 1, 0, 0, 0, 1],
    ];
    assertNear((await measure({ ...job, y: oneHot }))['accuracy'], 1 / 2);
    // As in Keras, the class of a row is its first largest value.
    const others = { padded: [0, 0, 0, 0, 0, 1], soft: [0.6, 0.1, 0, 0, 0.2, 0.5], signs: [1, -1, -1, -1, -1, 1] };
    for (const [kind, y] of Object.entries(others)) assert.equal((await measure({ ...job, y }))['accuracy'], 1, kind);
    const refusal = /a row of y has several ones; .* activation: 'sigmoid'/;
    await assert.rejects(measure({ ...job, y: severalLabels }), { name: 'GraphError', message: refusal });
    await assert.rejects(measure({ ...job, y: oneHot }, severalLabels), { name: 'ProgramError', message: refusal });
    assertNear((await measure({ ...job, y: severalLabels, activation: 'sigmoid' }))['accuracy'], 5 / 6);
  });
});

describe('A key of classWeight that no target can have', () => {
  const job = { outputs: [[0, 0, 0]], y: [1, 0, 1] };

  it('is refused for several labels, and both pieces of advice weight the loss', async () => {
    const weighted = (classWeight: Record<number, number>) =>
      measure({ ...job, loss: { fn: 'sigmoidCrossEntropy', classWeight } });
    await assert.rejects(weighted({ 2: 10 }), /classWeight for class 2, but its keys are the targets 0 and 1/);
    assertNear((await weighted({ 1: 10 }))['loss'], (21 / 3) * Math.LN2);
    const loss: LossFunction = (tf, y, logits) =>
      tf.mean(tf.mul(tf.sub(tf.softplus(logits), tf.mul(y, logits)), [1, 1, 10]));
    assertNear((await measure({ ...job, loss }))['loss'], (12 / 3) * Math.LN2);
  });

  it('is refused for classes that are numbered from 1', async () => {
    const weighted = (classWeight: Record<number, number>) =>
      measure({ ...job, y: [0, 0, 1], loss: { fn: 'softmaxCrossEntropy', classWeight } });
    await assert.rejects(weighted({ 1: 1, 2: 1, 3: 5 }), /its classes are 0 … 2; number the classes from 0/);
    assertNear((await weighted({ 0: 1, 2: 5 }))['loss'], 5 * Math.log(3));
  });
});
