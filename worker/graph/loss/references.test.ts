import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import type { Engine } from '../../engine/engine.ts';
import { openTestEngine, testEngines } from '../../engine/testing/test-engines.ts';
import { aggregateMetrics } from '../../membership/aggregate.ts';
import type { LossName, MetricName, TrainingProgram } from '../../program/define.ts';
import { captureEvaluation, captureTraining } from '../capture.ts';
import { runGraph } from '../testing/run-graph.ts';
import { splitStatistics } from './statistics.ts';

/** Written by testing/references.py. */
interface Reference {
  name: string;
  loss: LossName;
  metrics: Record<string, number>;
  gradient: number[];
  shape: [samples: number, length: number, units: number];
  x: number[];
  y: number[];
}

const references = readFileSync(new URL('./testing/references.jsonl', import.meta.url), 'utf8')
  .trim()
  .split('\n')
  .map((line) => JSON.parse(line) as Reference);

function requestOf({ loss, metrics, shape: [batchSize, length, units] }: Omit<Reference, 'x' | 'y'>) {
  const program: TrainingProgram = {
    model: (tf) => {
      const identity = tf.layers.dense({ units, kernelInitializer: 'identity' });
      return tf.sequential({ layers: [tf.layers.masking({ inputShape: [length, units] }), identity] });
    },
    loss,
    optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
    data: () => [],
    validation: { data: () => [], metrics: Object.keys(metrics).filter((name) => name !== 'loss') as MetricName[] },
  };
  return { program, parameters: {}, batchSize, seed: 1, variables: [] };
}

function assertClose(name: string, actual: number | undefined, expected: number): void {
  const tolerance = name === 'auc' ? 5e-3 : 1e-5 * Math.max(1, Math.abs(expected));
  assert.ok(Math.abs((actual ?? Number.NaN) - expected) < tolerance, `${name} is ${actual}, expected ${expected}`);
}

for (const name of testEngines) {
  describe(`metrics and gradients on the ${name} engine${name === 'wasm' ? '' : ' @native'}`, () => {
    let engine: Engine;
    before(async () => {
      engine = await openTestEngine(name);
    });
    after(() => engine.dispose());

    for (const { x, y, ...reference } of references) {
      it(`match scikit-learn, torchmetrics and PyTorch with ${reference.name}`, async () => {
        const feeds = { x: Float32Array.from(x), y: y.length < x.length ? Int32Array.from(y) : Float32Array.from(y) };
        const evaluation = await captureEvaluation(requestOf(reference));
        const [numbers = []] = runGraph(engine, evaluation.graph, { variables: [], feeds }).outputs;
        const metrics = aggregateMetrics([splitStatistics(evaluation.metrics, numbers)]);
        for (const [metric, value] of Object.entries(reference.metrics)) assertClose(metric, metrics[metric], value);

        const { graph, countGraph, initial } = await captureTraining(requestOf(reference));
        const [counts = []] = runGraph(engine, countGraph!, { variables: [], feeds }).outputs;
        const lossScale0 = Float32Array.from(counts, (count) => 1 / count);
        const { localGradients } = runGraph(engine, graph, { variables: initial, feeds: { ...feeds, lossScale0 } });
        const bias = localGradients[graph.variables.findIndex((variable) => variable.name.endsWith('bias'))];
        reference.gradient.forEach((value, unit) => assertClose('the gradient', bias?.[unit], value));
      });
    }
  });
}

describe('metric statistics', () => {
  it('are rejected before training if they are too large to report', async () => {
    const capture = (units: number, metric: MetricName) => {
      const request = requestOf({ ...references[0]!, metrics: { [metric]: 0 } });
      request.program.model = (tf) => tf.sequential({ layers: [tf.layers.reLU({ inputShape: [units] })] });
      return captureEvaluation(request);
    };
    await assert.rejects(capture(257, 'auc'), /supports 256 classes, not 257/);
    await assert.rejects(capture(50_000, 'f1Score'), /needs 150002 counters, but the limit is 128000/);
  });
});
