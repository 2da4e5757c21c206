import assert from 'node:assert/strict';
import { openEngine } from '../engine/open.ts';
import { defineTraining } from '../program/define.ts';
import { captureTraining } from './capture.ts';
import { runGraph } from './testing/run-graph.ts';

const constrained = defineTraining({
  model: (tf) =>
    tf.sequential({ layers: [tf.layers.dense({ inputShape: [4], units: 3, kernelConstraint: 'unitNorm' })] }),
  loss: 'meanSquaredError',
  optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
  data: () => [],
});

describe('captureTraining', () => {
  it('captures a weight constraint as a graph that assigns the weight', async () => {
    const { graph } = await captureTraining({ program: constrained, parameters: {}, batchSize: 2, seed: 1 });
    const [kernel, bias] = graph.variables.toSorted((a, b) => b.shape.length - a.shape.length);
    assert.equal(bias?.constraint, undefined);
    const weight = Float32Array.from({ length: 12 }, (_, at) => at - 3);
    const engine = await openEngine('wasm');
    const variables: Float32Array[] = [];
    variables[kernel!.index] = weight;
    const { localGradients } = runGraph(engine, kernel!.constraint!, { variables, feeds: {} });
    const norms = [0, 1, 2].map((unit) => Math.hypot(...weight.filter((_, at) => at % 3 === unit)));
    localGradients[0]!.forEach((allowed, at) => assert.ok(Math.abs(allowed - weight[at]! / norms[at % 3]!) < 1e-6));
    assert.equal(engine.liveBytes(), 0);
  });
});
