import assert from 'node:assert/strict';
import { openEngine } from '../engine/open.ts';
import { elementsOf } from '../engine/tensor.ts';
import { type LayersModel, type Tensor, type Tf, tf } from '../engine/tf.ts';
import type { TrainingProgram } from '../program/define.ts';
import { captureTraining } from './capture.ts';
import { runGraph } from './testing/run-graph.ts';

type Dense = ReturnType<Tf['layers']['dense']>;

/** A model whose custom layer wraps a dense layer. The callback receives both when the outer layer is built. */
const program = (onBuild: (outer: Dense, inner: Dense) => void): TrainingProgram => ({
  model: (t) => {
    class Block extends t.layers.Layer {
      static className = 'Block';
      readonly #inner = t.layers.dense({ units: 4 });
      override build(shape: number[]) {
        this.#inner.build(shape);
        onBuild(this as never, this.#inner);
        this.built = true;
      }
      override call(inputs: unknown) {
        return t.tanh(this.#inner.apply([inputs].flat()[0] as Tensor) as Tensor);
      }
    }
    return t.sequential({ layers: [t.layers.dense({ inputShape: [3], units: 4 }), new Block({})] });
  },
  loss: 'meanSquaredError',
  optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
  data: () => [],
});

const trainedOf = async (onBuild: (outer: Dense, inner: Dense) => void) => {
  const { graph } = await captureTraining({ program: program(onBuild), parameters: {}, batchSize: 2, seed: 1 });
  return graph.variables.map(({ name }) => name);
};

describe('a layer nested in a custom layer', () => {
  it('is trained even if the outer layer does not list its weights', async () => {
    assert.deepEqual(await trainedOf(() => undefined), [
      'dense1/kernel',
      'dense1/bias',
      'block1/kernel',
      'block1/bias',
    ]);
  });

  it('is trained if the outer layer exposes its weights, and is frozen if it is not trainable', async () => {
    const all = await trainedOf((outer, inner) => {
      outer.trainableWeights = inner.trainableWeights;
    });
    assert.deepEqual(all, ['dense1/kernel', 'dense1/bias', 'block1/kernel', 'block1/bias']);
    const first = await trainedOf((_, inner) => {
      inner.trainable = false;
    });
    assert.deepEqual(first, ['dense1/kernel', 'dense1/bias']);
  });
});

describe('a custom layer', () => {
  /** The layer permutes and masks its input, then multiplies it by `factor()`. */
  const lossOf = async (factor: () => Tensor) => {
    class Chosen extends tf.layers.Layer {
      static className = 'Chosen';
      #order: { read(): Tensor } | undefined;
      #shown: { read(): Tensor } | undefined;
      override build() {
        const fixed = (values: Tensor) => ({ apply: () => values }) as never;
        const order = fixed(tf.tensor1d([2, 0, 1], 'int32'));
        this.#order = this.addWeight('order', [3], 'int32', order, undefined, false);
        this.#shown = this.addWeight('shown', [3], 'bool', fixed(tf.tensor1d([1, 0, 1], 'bool')), undefined, false);
        this.built = true;
      }
      override call(inputs: unknown) {
        const read = tf.gather([inputs].flat()[0] as Tensor, this.#order?.read() as Tensor, 1);
        return tf.mul(tf.where(this.#shown?.read() as Tensor, read, tf.zerosLike(read)), factor());
      }
    }
    const dense = tf.layers.dense({ inputShape: [3], units: 3, kernelInitializer: 'identity', useBias: false });
    const subject: TrainingProgram = {
      ...program(() => undefined),
      model: (t) => t.sequential({ layers: [dense, new Chosen({})] }),
      loss: (t, _, prediction) => t.sum(prediction),
    };
    const { graph, initial } = await captureTraining({ program: subject, parameters: {}, batchSize: 1, seed: 1 });
    const feeds = { x: Float32Array.of(1, 10, 100), y: new Float32Array(3) };
    return runGraph(await openEngine('wasm'), graph, { variables: initial, feeds }).loss;
  };

  it('may have integer and boolean weights', async () => {
    assert.equal(await lossOf(() => tf.tensor1d([1, 1, 2])), 100 + 2 * 10);
  });

  it('may read a module-level tensor across several captures', async () => {
    const factor = tf.tensor1d([1, 1, 2]);
    assert.deepEqual([await lossOf(() => factor), await lossOf(() => factor)], [120, 120]);
    assert.deepEqual([...factor.dataSync()], [1, 1, 2]);
  });

  it('may sample random integers, and a single value from any range', async () => {
    const loss = await lossOf(() => tf.add(tf.randomUniformInt([3], 1, 5), tf.randomUniform([1], 0.2, 0.3)));
    const [hundreds, tens] = [Math.floor((loss as number) / 100), ((loss as number) % 100) / 10];
    assert.ok([1, 2, 3, 4].includes(hundreds), `${loss}`);
    // 100 · (a + r) + 10 · (b + r), where r is from 0.2 to 0.3
    const left = tens - 11 * 0.2;
    assert.ok(
      [1, 2, 3, 4].some((whole) => left >= whole && left <= whole + 11 * 0.1),
      `${loss}`,
    );
  });

  it('is rejected if it uses an untracked tf.variable', async () => {
    const factor = tf.variable(tf.scalar(2));
    await assert.rejects(
      lossOf(() => factor),
      /a tf\.variable, which would not be trained; .*this\.addWeight/,
    );
    factor.trainable = false;
    assert.equal(await lossOf(() => factor), 220);
  });
});

describe('regularizers', () => {
  const kernelRegularizer = () => tf.regularizers.l2({ l2: 1 });
  const models: Readonly<Record<string, () => LayersModel>> = {
    'recurrent layers, including wrapped ones': () => {
      const lstm = (units: number) =>
        tf.layers.lstm({ units, returnSequences: true, kernelRegularizer: kernelRegularizer() });
      const twoWays = tf.layers.bidirectional({ inputShape: [3, 4], layer: lstm(2), mergeMode: 'concat' });
      return tf.sequential({ layers: [twoWays, lstm(3)] });
    },
    'a shared layer, only once': () => {
      const input = tf.input({ shape: [4] });
      const shared = tf.layers.dense({ units: 4, kernelRegularizer: kernelRegularizer() });
      return tf.model({ inputs: input, outputs: shared.apply(shared.apply(input)) as never });
    },
    'nested models': () => {
      const dense = (units: number) =>
        tf.layers.dense({ inputShape: [4], units, kernelRegularizer: kernelRegularizer() });
      return tf.sequential({ layers: [tf.sequential({ layers: [dense(4)] }), dense(2)] });
    },
  };
  for (const [which, model] of Object.entries(models)) {
    it(`are applied to ${which}`, async () => {
      const subject: TrainingProgram = {
        ...program(() => undefined),
        model,
        loss: (t, _, prediction) => t.mul(t.sum(prediction), 0),
      };
      const { graph, initial } = await captureTraining({ program: subject, parameters: {}, batchSize: 1, seed: 1 });
      const feeds = Object.fromEntries(
        graph.feeds.map(({ name, value }) => [name, new Float32Array(elementsOf(graph.values[value]?.shape ?? []))]),
      );
      const { loss } = runGraph(await openEngine('wasm'), graph, { variables: initial, feeds });
      const kernels = graph.variables.flatMap(({ name }, at) =>
        /\/kernel/.test(name) ? [...(initial[at] ?? [])] : [],
      );
      const squares = kernels.reduce((sum, weight) => sum + weight ** 2, 0);
      assert.ok(Math.abs((loss as number) - squares) < 1e-4 * squares, `${loss} for ${squares}`);
    });
  }
});
