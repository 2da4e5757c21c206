import assert from 'node:assert/strict';
import { openEngine } from '../../engine/open.ts';
import { tf } from '../../engine/tf.ts';
import { aggregateConfusionMatrix, aggregateMetrics } from '../../membership/aggregate.ts';
import type { MetricSum } from '../../membership/generated/control.ts';
import type { Batch, LossName, TrainingProgram, ValidationOptions } from '../../program/define.ts';
import { captureEvaluation } from '../capture.ts';
import { batchFeeds } from '../graph.ts';
import { runGraph } from '../testing/run-graph.ts';
import { dataOf } from './objective.ts';
import { splitStatistics } from './statistics.ts';

type MetricsOption = ValidationOptions['metrics'];

/** An identity model with three features per input. */
const program = (loss: TrainingProgram['loss'], metrics: MetricsOption, outputs = ['main']): TrainingProgram => ({
  model: (tf) => {
    const inputs = outputs.map((name) => tf.input({ shape: [3], name: `${name}In` }));
    const made = inputs.map((input, at) =>
      tf.layers.activation({ activation: 'linear', name: outputs[at] as string }).apply(input),
    );
    return tf.model({ inputs, outputs: made as never });
  },
  loss,
  optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
  data: () => [],
  validation: { data: () => [], ...(metrics && { metrics }) },
});

/** Aggregates the metrics over all batches. */
const measured = async (...given: Parameters<typeof statistics>) => aggregateMetrics(await statistics(...given));

async function statistics(subject: TrainingProgram, batches: readonly (readonly [samples: number, Batch])[]) {
  const engine = await openEngine('wasm');
  const parts: MetricSum[][] = [];
  for (const [batchSize, example] of batches) {
    const request = { program: subject, parameters: {}, batchSize, seed: 1, example, variables: [] };
    const { graph, metrics } = await captureEvaluation(request);
    const feeds = Object.fromEntries(
      batchFeeds(graph).map((feed) => [feed.name, dataOf(example, feed) as Float32Array]),
    );
    const [numbers = []] = runGraph(engine, graph, { variables: [], feeds }).outputs;
    parts.push(splitStatistics(metrics, numbers));
  }
  return parts;
}

const near = (found: Readonly<Record<string, number>>, expected: Readonly<Record<string, number>>) => {
  for (const [name, value] of Object.entries(expected))
    assert.ok(Math.abs((found[name] ?? Number.NaN) - value) < 1e-5, `${name} is ${found[name]}, not ${value}`);
};

describe('metrics', () => {
  // The predicted classes are 2, 0 and 0.
  const logits = Float32Array.of(0, 1, 5, 4, 0, 1, 1, 0.9, 0.8);
  const classes = Int32Array.of(2, 1, 1);

  it('keep the correlation of values that are far from 0, over batches with other means', async () => {
    // In each column, x is 0, 1, 2, 3 and y is 0, 2, 1, 3, which correlate by 0.8.
    const rowsOf = (...values: number[]) =>
      Float32Array.from(values.flatMap((each) => [each / 8, 2000.1 + each, -each]));
    const batches = [
      [2, { x: rowsOf(0, 1), y: rowsOf(0, 2) }],
      [2, { x: rowsOf(2, 3), y: rowsOf(1, 3) }],
    ] as const;
    const { pearsonCorrelation } = await measured(program('mse', ['pearsonCorrelation']), batches);
    assert.ok(Math.abs(pearsonCorrelation! - 0.8) < 1e-3, String(pearsonCorrelation));
  });

  it('sum the confusion matrix by actual and predicted class, apart from the scalar metrics', async () => {
    const batch = [3, { x: logits, y: classes }] as const;
    const parts = await statistics(program('sparseSoftmaxCrossEntropy', ['confusionMatrix']), [batch, batch]);
    assert.deepEqual(aggregateConfusionMatrix(parts), [
      [0, 0, 0],
      [4, 0, 0],
      [0, 0, 2],
    ]);
    assert.deepEqual(Object.keys(aggregateMetrics(parts)), ['loss']);
  });

  it('are the same for sparse and one-hot labels', async () => {
    const metrics: MetricsOption = ['accuracy', 'top2Accuracy', 'precision', 'recall', 'f1Score', 'meanAbsoluteError'];
    const rows = Float32Array.of(0, 0, 1, 0, 1, 0, 0, 1, 0);
    const meanAbsoluteError = (0 + 1 + 4 + 4 + 1 + 1 + 1 + 0.1 + 0.8) / 9;
    const expected = {
      accuracy: 1 / 3,
      top2Accuracy: 2 / 3,
      precision: 1 / 3,
      recall: 1 / 3,
      f1Score: 1 / 3,
      meanAbsoluteError,
    };
    const given: [LossName, Batch['y']][] = [
      ['sparseSoftmaxCrossEntropy', classes],
      ['softmaxCrossEntropy', rows],
    ];
    for (const [loss, y] of given) near(await measured(program(loss, metrics), [[3, { x: logits, y: y! }]]), expected);
  });

  it('do not depend on how the samples are batched', async () => {
    const subject = program('sparseSoftmaxCrossEntropy', ['accuracy', 'precision', 'f1Score', 'meanSquaredError']);
    const whole = await measured(subject, [[3, { x: logits, y: classes }]]);
    const parts = await measured(subject, [
      [1, { x: logits.slice(0, 3), y: classes.slice(0, 1) }],
      [2, { x: logits.slice(3), y: classes.slice(1) }],
    ]);
    near(parts, whole);
  });

  it('are elementwise for binary losses', async () => {
    const x = Float32Array.of(-1, 2, 3, -4, -5, 0.3);
    const y = Float32Array.of(0, 1, 0, 1, 0, 1);
    const expected = { accuracy: 4 / 6, precision: 2 / 3, recall: 2 / 3 };
    near(
      await measured(program('sigmoidCrossEntropy', ['accuracy', 'precision', 'recall']), [[2, { x, y }]]),
      expected,
    );
    const signs = y.map((value) => 2 * value - 1);
    near(await measured(program('hinge', ['accuracy']), [[2, { x, y: signs }]]), { accuracy: 4 / 6 });
  });

  it('refuse classes for a regression, but not for probabilities that are trained with its loss', async () => {
    const ending = (activation: 'linear' | 'sigmoid' | 'softmax', metric: 'accuracy' | 'auc' = 'accuracy') => {
      const subject: TrainingProgram = {
        ...program('mse', [metric]),
        model: (own) => own.sequential({ layers: [own.layers.activation({ activation, inputShape: [3] })] }),
      };
      return measured(subject, [[1, { x: Float32Array.of(140, -0.2, 0.9), y: Float32Array.of(1, 0, 0) }]]);
    };
    await assert.rejects(ending('linear'), /has accuracy, .* is a regression; use meanAbsoluteError/);
    await assert.rejects(ending('linear', 'auc'), /has auc, .* is a regression/);
    near(await ending('sigmoid'), { accuracy: 2 / 3 });
    near(await ending('softmax'), { accuracy: 1 });
  });

  it('may be custom functions of the prediction', async () => {
    const subject = program('sparseSoftmaxCrossEntropy', [
      { share: (tf, y, prediction) => tf.mean(tf.equal(tf.argMax(prediction, -1), y)) },
    ]);
    near(await measured(subject, [[3, { x: logits, y: classes }]]), { share: 1 / 3 });
  });

  it('are prefixed with the output name if there are several outputs', async () => {
    const batch = {
      x: { leftIn: logits, rightIn: logits },
      y: { left: classes, right: logits.map((value) => value + 2) },
    };
    const loss = { left: 'sparseSoftmaxCrossEntropy', right: 'meanSquaredError' } as const;
    const outputs = ['left', 'right'];
    const each: MetricsOption = { left: ['accuracy'], right: ['meanAbsoluteError'] };
    const found = await measured(program(loss, each, outputs), [[3, batch]]);
    assert.deepEqual(Object.keys(found), ['loss', 'left_accuracy', 'right_meanAbsoluteError']);
    near(found, { left_accuracy: 1 / 3, right_meanAbsoluteError: 2 });
    const both = await measured(program(loss, ['meanAbsoluteError'], outputs), [[3, batch]]);
    assert.deepEqual(Object.keys(both), ['loss', 'left_meanAbsoluteError', 'right_meanAbsoluteError']);
    const wrong = program(loss, { middle: ['accuracy'] }, outputs);
    await assert.rejects(measured(wrong, [[3, batch]]), /names middle, and the outputs of the model are left, right;/);
  });

  it('report errors with advice', async () => {
    const of = (...metrics: readonly unknown[]) =>
      measured(program('sparseSoftmaxCrossEntropy', metrics as MetricsOption), [[3, { x: logits, y: classes }]]);
    await assert.rejects(
      of('top3Accuracy'),
      /top3Accuracy, which is always 1 for a model with 3 classes; use accuracy/,
    );
    await assert.rejects(
      of({ own: (_: unknown, __: unknown, p: unknown) => p }),
      /own must be one number; it has shape \[3, 3\]/,
    );
    await assert.rejects(of({ mse: tf.losses.meanSquaredError }), /tf\.losses\.meanSquaredError\(y, prediction\)$/);
    await assert.rejects(of({ own: () => 0.5 }), /the metric own must return a tensor that holds one number, not 0\.5/);
    await assert.rejects(
      of({
        own: () => {
          throw new Error('no such op');
        },
      }),
      /metric own failed: no such op/,
    );
  });
});
