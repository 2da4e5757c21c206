import assert from 'node:assert/strict';
import { openEngine } from '../../engine/open.ts';
import { type Tensor, tf } from '../../engine/tf.ts';
import { captureTraining } from '../../graph/capture.ts';
import { type Graph, inputsOf } from '../../graph/graph.ts';
import { runGraph } from '../../graph/testing/run-graph.ts';
import type { TrainingProgram } from '../../program/define.ts';
import { batchMatMuls } from './batch-matmuls.ts';

type Layer = InstanceType<typeof tf.layers.Layer>;

const [batchSize, features] = [2, 4];
const sequences = { units: 3, returnSequences: true };

/** A hand-written loop that slices the second axis, starts at the end and uses one weight in two ways. */
class ReversedScan extends tf.layers.Layer {
  static className = 'ReversedScan';

  override build(): void {
    this.addWeight('kernel', [features, features], 'float32', tf.initializers.glorotUniform({}));
  }

  override call(inputs: Tensor | Tensor[]): Tensor {
    const kernel = this.trainableWeights[0]!.read();
    const step = (state: Tensor, x: Tensor) =>
      tf.tanh(tf.add(tf.matMul(x, kernel), tf.matMul(state, kernel, false, true)));
    return tf.unstack([inputs].flat()[0]!, 1).reduceRight(step, tf.ones([batchSize, features]));
  }

  override computeOutputShape(): (number | null)[] {
    return [null, features];
  }
}

/** The layers, and how many matmuls of both passes remain in each time step. */
const networks: Record<string, [() => Layer[], number]> = {
  'stacked LSTMs': [() => [tf.layers.lstm(sequences), tf.layers.lstm({ units: 5 })], 4],
  'a GRU': [() => [tf.layers.gru(sequences)], 4],
  'a regularized SimpleRNN': [() => [tf.layers.simpleRNN({ units: 3, kernelRegularizer: tf.regularizers.l2() })], 2],
  'a bidirectional LSTM': [() => [tf.layers.bidirectional({ layer: tf.layers.lstm(sequences) })], 4],
  'an LSTM with dropout': [() => [tf.layers.lstm({ ...sequences, dropout: 0.3, recurrentDropout: 0.3 })], 2],
  'a masked GRU': [() => [tf.layers.masking(), tf.layers.gru({ units: 3 })], 4],
  'a time-distributed dense layer': [
    () => [tf.layers.timeDistributed({ layer: tf.layers.dense({ units: 3, activation: 'relu' }) })],
    0,
  ],
  'a custom loop': [() => [new ReversedScan({})], 2],
};

function capture(layers: () => Layer[], steps: number) {
  const embedding = () =>
    tf.layers.embedding({ inputDim: 7, outputDim: features, inputLength: steps, embeddingsInitializer: 'heUniform' });
  const model = () => tf.sequential({ layers: [embedding(), ...layers(), tf.layers.reshape({ targetShape: [-1] })] });
  const program = { model, loss: 'sparseSoftmaxCrossEntropy' } as unknown as TrainingProgram;
  return captureTraining({ program, parameters: {}, batchSize, seed: 1 });
}

const countOf = ({ nodes }: Graph, kernels: RegExp) => nodes.filter(({ kernel }) => kernels.test(kernel)).length;

function assertWellFormed({ nodes, values, variables }: Graph): void {
  assert.deepEqual(
    nodes.map(({ id }) => id),
    [...nodes.keys()],
  );
  assert.ok(nodes.findLastIndex(({ role }) => role === 'forward') < nodes.findIndex(({ role }) => role !== 'forward'));
  const producers = new Map(nodes.flatMap((node) => node.outputs.map((id) => [id, node] as const)));
  assert.equal(producers.size, nodes.flatMap(({ outputs }) => outputs).length);
  for (const { aliasOf } of values) if (aliasOf !== undefined) assert.equal(values[aliasOf]!.aliasOf, undefined);
  for (const node of nodes.filter(({ role }) => role === 'inputGradient')) {
    assert.ok(inputsOf(node).every((id) => producers.get(id)?.role !== 'weightGradient'));
  }
  for (const { localGradient, layer } of variables) {
    assert.partialDeepStrictEqual(producers.get(localGradient), { layer, role: 'weightGradient' });
  }
}

describe('batchMatMuls', () => {
  for (const [name, [layers, matMulsPerStep]] of Object.entries(networks)) {
    it(`leaves only the recurrent matmuls of ${name} in the loop, with unchanged gradients`, async () => {
      const steps = 4;
      const { graph, initial } = await capture(layers, steps);
      const [batched, longer] = [batchMatMuls(graph), batchMatMuls((await capture(layers, steps + 1)).graph)];
      assert.equal(countOf(longer, /MatMul/) - countOf(batched, /MatMul/), matMulsPerStep);
      assert.equal(countOf(longer, /^Sum$/), countOf(batched, /^Sum$/));
      assertWellFormed(batched);

      const engine = await openEngine('wasm');
      const feeds = { x: Float32Array.from({ length: batchSize * steps }, (_, at) => at % 7), y: Int32Array.of(2, 0) };
      const [actual, expected] = [batched, graph].map((each) => {
        const { loss, localGradients } = runGraph(engine, each, { variables: initial, feeds });
        return [loss!, ...localGradients.flatMap((gradient) => [...gradient])];
      });
      assert.equal(actual!.length, expected!.length);
      expected!.forEach((value, at) =>
        assert.ok(Math.abs(actual![at]! - value) < 1e-6, `${actual![at]} is not ${value}`),
      );
    });
  }

  it('does not change a graph without a loop', async () => {
    const { graph } = await capture(() => [tf.layers.dense({ units: 3 })], 4);
    assert.deepEqual(batchMatMuls(graph), graph);
  });
});
