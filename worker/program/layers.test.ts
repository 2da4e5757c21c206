import assert from 'node:assert/strict';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import { type Tensor, tf } from '../engine/tf.ts';
import { captureEvaluation, captureTraining } from '../graph/capture.ts';
import type { Graph } from '../graph/graph.ts';
import { runGraph } from '../graph/testing/run-graph.ts';
import type { TrainingProgram } from './define.ts';
import {
  classToken,
  latentAttention,
  multiHeadAttention,
  positionEmbedding,
  rmsNormalization,
  split,
  tiedOutputHead,
} from './layers.ts';
import { inputValues, layerModels } from './testing/layer-models.ts';

const request = { parameters: {}, batchSize: 2, seed: 1 };
const count = ({ nodes }: Graph, name: string) => nodes.filter(({ kernel }) => kernel === name).length;

function assertClose(actual: ArrayLike<number>, expected: readonly number[], what: string): void {
  assert.equal(actual.length, expected.length, what);
  const tolerance = 2e-5 * Math.max(1, ...expected.map(Math.abs));
  for (const [at, value] of expected.entries())
    assert.ok(Math.abs(actual[at]! - value) < tolerance, `${what}[${at}] is ${actual[at]}, not ${value}`);
}

describe('transformer layers', () => {
  const feeds = Object.fromEntries(Object.entries(inputValues).map(([name, ids]) => [name, Int32Array.from(ids)]));
  before(() => tf.setBackend('cpu'));

  for (const { name, program, output, loss, gradients } of layerModels) {
    it(`${name} predicts PyTorch's output without leaking tensors`, async () => {
      const model = await program.model(tf, {});
      const inputs = model.inputs.map(({ sourceLayer }) => tf.reshape(tf.tensor(feeds[sourceLayer.name]!), [2, -1]));
      const before = tf.memory().numTensors;
      assertClose((model.predict(inputs) as Tensor).dataSync(), output, 'output');
      assert.equal(tf.memory().numTensors, before + 1);
    });

    for (const engineName of ['wasm', 'xla'] as const) {
      it(`${name} has PyTorch's loss and gradients on ${engineName}${engineName === 'wasm' ? '' : ' @native'}`, async function () {
        this.timeout(60_000);
        const fusedAttention = engineName === 'xla';
        const { graph, initial } = await captureTraining({
          ...request,
          program,
          fusedAttention,
          example: { x: feeds },
        });
        const engine = await openTestEngine(engineName, { device: 'cpu' });
        const run = runGraph(engine, graph, { variables: initial, feeds });
        engine.dispose();
        assertClose([run.loss!], [loss], 'loss');
        assert.deepEqual(graph.variables.map((each) => each.name).sort(), Object.keys(gradients).sort());
        for (const each of graph.variables)
          assertClose(run.localGradients[each.index]!, gradients[each.name]!, each.name);
      });
    }
  }

  it('takes rotary frequencies in place of theta', () => {
    const [x, kernelInitializer] = [tf.randomNormal([1, 5, 4]), tf.initializers.heNormal({ seed: 1 })];
    const [a, b] = [{ theta: 100 }, { frequencies: [1, 0.1] }].map((rotary) =>
      (multiHeadAttention({ numHeads: 1, rotary, kernelInitializer }).apply(x) as Tensor).dataSync(),
    );
    assertClose(a!, [...b!], 'output');
  });
});

describe('capture of attention', () => {
  const withDropout = (dropout: number) => {
    const program: TrainingProgram = {
      model: () =>
        tf.sequential({ layers: [multiHeadAttention({ name: 'mha', numHeads: 2, dropout, inputShape: [5, 8] })] }),
      loss: 'mse',
      optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
      data: () => [],
    };
    return { ...request, program, fusedAttention: true };
  };

  it('records one QKV matmul, and one kernel for each pass', async () => {
    const { graph, notes } = await captureTraining(withDropout(0));
    const counts = ['_FusedMatMul', 'Attention', 'AttentionGrad', 'Transpose'].map((name) => count(graph, name));
    assert.deepEqual([counts, notes], [[2, 1, 1, 0], []]);
  });

  it('falls back to plain ops for dropout and says so, but fuses in validation', async () => {
    const { graph, notes } = await captureTraining(withDropout(0.1));
    assert.equal(count(graph, 'Attention'), 0);
    assert.deepEqual(
      graph.randomInputs.map(({ value }) => graph.values[value]?.shape),
      [[2, 2, 5, 5]],
    );
    assert.match(notes.join(), /^attention is not fused in mha, because it has dropout/);
    const evaluation = await captureEvaluation({ ...withDropout(0.1), variables: graph.variables });
    assert.deepEqual([count(evaluation.graph, 'Attention'), evaluation.graph.randomInputs], [1, []]);
  });
});

describe('invalid layer arguments', () => {
  const of = (...shape: number[]) => tf.input({ shape });
  const attention = (options: object) => multiHeadAttention({ numHeads: 4, name: 'mha', ...options });
  const embed = () => tf.layers.embedding({ name: 'words', inputDim: 7, outputDim: 4 });
  const cases: [() => unknown, RegExp][] = [
    [() => attention({ numHeads: 0 }), /^multiHeadAttention.numHeads must be an integer of at least 1, not 0$/],
    [() => attention({ numKeyValueHeads: 3 }), /numKeyValueHeads must be a divisor of numHeads, not 3/],
    [() => attention({ casual: true }), /has no option casual; did you mean causal/],
    [() => attention({ dropout: 1 }), /dropout must be at least 0 and below 1, not 1/],
    [() => attention({ rotary: true }), /rotary must be { theta, interleaved }, not true/],
    [() => attention({ kernelInitializer: 'he' }), /kernelInitializer must be an initializer/],
    [() => attention({}).apply(of(5, 6)), /mha: numHeads 4 does not divide 6 features; set headDim/],
    [() => attention({}).apply(of(8)), /mha needs an input of \[batchSize, length, features\]/],
    [() => attention({}).apply([of(5, 8), of(3, 8), of(5)]), /with a mask of \[batchSize, 3\]/],
    [() => attention({ rotary: { theta: 10 } }).apply(of(5, 12)), /need an even headDim, not 3/],
    [() => attention({ rotary: { frequencies: [1, 1, 1] } }).apply(of(5, 16)), /at most 2 frequencies, not 3/],
    [() => split({ sizes: [2, 3] }).apply(of(5, 8)), /needs one input with 5 features/],
    [() => latentAttention().apply([of(5, 2, 4), of(5, 2, 8), of(5, 4)]), /takes q and kv of/],
    [
      () => latentAttention({ rotary: { theta: 9 } }).apply([of(5, 2, 4), of(5, 2, 8), of(5, 2)]),
      /only the shared key/,
    ],
    [() => rmsNormalization({ epsilon: 0 }), /epsilon must be a positive number, not 0/],
    [() => positionEmbedding({ maxLength: 4 }).apply(of(5, 8)), /has 5 positions, but maxLength is 4/],
    [() => classToken().apply(of(2, 2, 8)), /needs an input of \[batchSize, length, features\]/],
    [() => tiedOutputHead({ embedding: rmsNormalization() }), /must be the layer that tf.layers.embedding returned/],
    [() => tiedOutputHead({ embedding: embed() }).apply(embed().apply(of(5))), /must follow its embedding words/],
  ];
  for (const [create, message] of cases)
    it(`throws ${message.source}`, () => assert.throws(create, { name: 'TypeError', message }));
});
