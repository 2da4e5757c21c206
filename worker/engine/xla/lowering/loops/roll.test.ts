import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { batchMatMuls } from '../../../../compile/rewrites/batch-matmuls.ts';
import { captureTraining } from '../../../../graph/capture.ts';
import { runGraph } from '../../../../graph/testing/run-graph.ts';
import type { TrainingProgram } from '../../../../program/define.ts';
import { type Computation, elementTypes } from '../../../computation.ts';
import { openEngine } from '../../../open.ts';
import { type Tensor, tf } from '../../../tf.ts';
import type { PjrtClient } from '../../pjrt/client.ts';
import { lowerComputation } from '../lower.ts';
import { assertClose, openTestClient, runComputation } from '../testing/run-cases.ts';
import { rollLoops } from './roll.ts';

type Layer = InstanceType<typeof tf.layers.Layer>;

const batchSize = 2;
const features = 4;
const sequences = { units: 3, returnSequences: true };

interface Recurrence {
  /** The earlier states that a step reads, counted backwards. */
  lags: number[];
  isReversed: boolean;
  /** The step that computes something else than the others. */
  oddStep: number;
  join: 'stack' | 'stack last' | 'concat' | 'addN' | 'reversed' | 'every other' | 'middle';
}

/** A hand-written loop over the second axis. */
class Scan extends tf.layers.Layer {
  static className = 'Scan';
  readonly #recurrence: Recurrence;

  constructor(config: { recurrence: Recurrence; name?: string }) {
    super(config);
    this.#recurrence = config.recurrence;
  }

  override getConfig() {
    return { ...super.getConfig(), recurrence: { ...this.#recurrence } };
  }

  override build(): void {
    this.addWeight('kernel', [features, features], 'float32', tf.initializers.glorotUniform({}));
  }

  override call(inputs: Tensor | Tensor[]): Tensor {
    const { lags, isReversed, oddStep, join } = this.#recurrence;
    const kernel = this.trainableWeights[0]!.read();
    const slices = tf.unstack([inputs].flat()[0]!, 1);
    const states: Tensor[] = [];
    for (const x of isReversed ? slices.toReversed() : slices) {
      const earlier = lags.map((lag) => tf.matMul(states.at(-lag) ?? tf.ones(x.shape), kernel));
      const sum = tf.addN([tf.matMul(x, kernel, false, true), ...earlier]);
      states.push(states.length === oddStep ? tf.sin(sum) : tf.tanh(sum));
    }
    const weighted = (joined: Tensor, axis: number) => tf.mean(tf.cumsum(joined, axis), axis);
    const joins = {
      stack: () => weighted(tf.stack(states, 1), 1),
      'stack last': () => weighted(tf.stack(states, 2), 2),
      concat: () => weighted(tf.reshape(tf.concat(states), [-1, ...states[0]!.shape]), 0),
      addN: () => tf.addN(states),
      reversed: () => weighted(tf.stack(states.toReversed()), 0),
      'every other': () => weighted(tf.stack(states.filter((_, at) => at % 2 === 0)), 0),
      middle: () => tf.add(states[states.length >> 1]!, states.at(-1)!),
    };
    return joins[join]();
  }

  override computeOutputShape(): (number | null)[] {
    return [null, features];
  }
}

/** Subtracts the value of the first time step from that of each time step. */
class Change extends tf.layers.Layer {
  static className = 'Change';

  override call(inputs: Tensor | Tensor[]): Tensor {
    let first: Tensor | undefined;
    const changes = tf.unstack([inputs].flat()[0]!, 1).map((x) => {
      const value = tf.tanh(x);
      first ??= value;
      return tf.sub(value, first);
    });
    return tf.stack(changes, 1);
  }
}

const networks: Record<string, () => Layer[]> = {
  'stacked LSTMs': () => [tf.layers.lstm(sequences), tf.layers.lstm({ units: 5 })],
  'a GRU': () => [tf.layers.gru(sequences)],
  'a backwards SimpleRNN': () => [tf.layers.simpleRNN({ units: 3, goBackwards: true })],
  'a masked, bidirectional LSTM': () => [tf.layers.bidirectional({ layer: tf.layers.lstm(sequences) })],
  'a loop that reads its first time step': () => [new Change({})],
  'a time-distributed layer': () => [tf.layers.timeDistributed({ layer: tf.layers.layerNormalization() })],
};

/** The gradients of a network as one computation, with its inputs. */
async function capture(layers: () => Layer[], steps: number, maskZero = false) {
  const embedding = () =>
    tf.layers.embedding({
      inputDim: 7,
      outputDim: features,
      inputLength: steps,
      embeddingsInitializer: 'heUniform',
      maskZero,
    });
  const model = () => tf.sequential({ layers: [embedding(), ...layers(), tf.layers.reshape({ targetShape: [-1] })] });
  const program = { model, loss: 'sparseSoftmaxCrossEntropy' } as unknown as TrainingProgram;
  const { graph: captured, initial } = await captureTraining({ program, parameters: {}, batchSize, seed: 1 });
  const graph = batchMatMuls(captured);
  const feeds: Record<string, Float32Array | Int32Array> = {
    x: Float32Array.from({ length: batchSize * steps }, (_, at) => (at * at) % 7),
    y: Int32Array.of(2, 0),
  };
  const inputs = [
    ...graph.variables.map(({ value, index }) => ({ value, data: initial[index]! })),
    ...graph.constants,
    ...graph.feeds.map(({ value, name }) => ({ value, data: feeds[name]! })),
  ];
  const computation: Computation = {
    values: graph.values.map(({ shape, dtype }) => ({ shape, type: elementTypes[dtype] })),
    parameters: inputs.map(({ value }) => value),
    calls: graph.nodes,
    results: [graph.loss!, ...graph.variables.map(({ localGradient }) => localGradient)],
    updates: [],
  };
  return { captured, start: { variables: initial, feeds }, computation, inputs: inputs.map(({ data }) => data) };
}

describe('rollLoops', () => {
  const textOf = (computation: Computation, platform: 'cpu' | 'cuda') =>
    lowerComputation(computation, { platform, precision: 'float32', computeCapability: 9 }).text;

  for (const [name, layers] of Object.entries(networks)) {
    it(`gives ${name} the same number of ops on a CPU, whatever its length`, async () => {
      const ops = async (steps: number) => {
        const { computation } = await capture(layers, steps, name.includes('masked'));
        return textOf(computation, 'cpu').split('\n').length;
      };
      assert.equal(await ops(40), await ops(20));
    });
  }

  it('leaves the loops of a GPU unrolled', async () => {
    const { computation } = await capture(networks['a GRU']!, 20);
    assert.match(textOf(computation, 'cpu'), /stablehlo.while/);
    assert.doesNotMatch(textOf(computation, 'cuda'), /stablehlo.while/);
  });

  it('does not take equal layers with weights of their own for a loop', async () => {
    const dense = () => Array.from({ length: 10 }, () => tf.layers.dense({ units: 3 }));
    const { computation } = await capture(() => [tf.layers.gru({ units: 3 }), ...dense()], 20);
    const counts = rollLoops(computation).calls.flatMap(({ attrs }) => attrs['count'] ?? []);
    assert.ok(counts.length > 0 && counts.every((count) => Number(count) > 10), JSON.stringify(counts));
  });
});

describe('rolled loops @native', () => {
  let client: PjrtClient;
  before(function () {
    client = openTestClient(this);
  });
  after(() => client?.dispose());

  /** Compares the loss and the gradients with those of TensorFlow.js's kernels, and returns the number of loops. */
  async function compare(layers: () => Layer[], steps: number, maskZero = false): Promise<number> {
    const { captured, start, computation, inputs } = await capture(layers, steps, maskZero);
    const { loss, localGradients } = runGraph(await openEngine('wasm'), captured, start);
    const { outputs } = runComputation(client, computation, inputs, 'float32', 'cpu');
    [[loss!], ...localGradients].forEach((expected, at) =>
      assertClose(outputs[at]!.data, expected, 1e-4, `result ${at}`),
    );
    return rollLoops(computation).calls.filter(({ kernel }) => kernel === 'Loop').length;
  }

  for (const [name, layers] of Object.entries(networks)) {
    it(`compute the gradients of ${name}`, async () => {
      assert.ok((await compare(layers, 12, name.includes('masked'))) >= 2);
    });
  }

  it('compute the gradients of a loop within a loop', async () => {
    const layers = () => [
      tf.layers.reshape({ targetShape: [8, 9, features] }),
      tf.layers.timeDistributed({ layer: tf.layers.simpleRNN({ units: 2 }) }),
    ];
    assert.ok((await compare(layers, 72)) >= 2);
  });

  it('compute the gradients of hand-written loops', async () => {
    const recurrences = fc.record({
      lags: fc.subarray([1, 2, 4]),
      isReversed: fc.boolean(),
      oddStep: fc.integer({ min: 0, max: 40 }),
      join: fc.constantFrom('stack', 'stack last', 'concat', 'addN', 'reversed', 'every other', 'middle'),
    });
    let loops = 0;
    const property = fc.asyncProperty(recurrences, fc.integer({ min: 6, max: 22 }), async (recurrence, steps) => {
      loops += await compare(() => [new Scan({ recurrence })], steps);
    });
    await fc.assert(property, { numRuns: 16, seed: 1 });
    assert.ok(loops >= 12, `${loops} loops`);
  });
});
