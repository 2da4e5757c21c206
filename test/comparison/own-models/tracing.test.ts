import assert from 'node:assert/strict';
import { type Tensor, tf } from '../../../worker/engine/tf.ts';
import { captureTraining } from '../../../worker/graph/capture.ts';
import type { Layer } from '../../../worker/graph/layers.ts';
import type { TrainingProgram } from '../../../worker/program/define.ts';
import { assertClose, batchSize, first, learningRate, steps, trainOwn, waves } from './own-model.ts';

const rows = { x: waves(batchSize), y: waves(batchSize, 1) };
const mean = (values: Iterable<number>) => [...values].reduce((sum, value) => sum + value) / batchSize;

interface Own extends Layer {
  state: Layer['weights'][0];
  memory?: Tensor;
  calls?: number;
}

/** A model that computes `body(w · x)`. The weight w starts at 1, and the layer's `state` at 0. */
function modelWith(body: (x: Tensor, layer: Own, training: boolean) => Tensor, dense = {}) {
  class Custom extends tf.layers.Layer {
    static className = 'Custom';
    state!: Own['state'];
    override build() {
      this.state = this.addWeight('state', [], 'float32', tf.initializers.zeros(), undefined, false);
    }
    override call(inputs: unknown, { training = false }: { training?: boolean }) {
      return body(first(inputs), this, training);
    }
  }
  tf.serialization.registerClass(Custom);
  const settings = { inputShape: [1], units: 1, useBias: false, kernelInitializer: 'ones', ...dense };
  return () => tf.sequential({ layers: [tf.layers.dense(settings), new Custom({})] });
}

/** The weight w after SGD on the mean squared error of w · x, plus `factor` times the mean of (w · x)². */
function expectedWeight(factor: number): number {
  let w = 1;
  for (let step = 0; step < steps; step++)
    w -= learningRate * mean(rows.x.map((x, at) => 2 * (w * x - rows.y[at]!) * x + 2 * factor * w * x * x));
  return w;
}

describe('The effects of a traced call', () => {
  it('include a weight that is only written', async () => {
    const model = modelWith((x, { state }, training) => {
      if (training) state.write(tf.scalar(7));
      return x;
    });
    assertClose((await trainOwn(model, rows)).weights, [expectedWeight(0), 7]);
  });

  it('include a counter that is a weight, as the advice has it', async () => {
    const model = modelWith((x, { state }, training) => {
      if (training) state.write(tf.add(state.read(), 1));
      return x;
    });
    assertClose((await trainOwn(model, rows)).weights, [expectedWeight(0), steps]);
  });

  it('send no gradient to a tensor that customGrad only returns', async () => {
    const model = modelWith((x) => {
      const outside = tf.div(tf.mul(x, 2), 2);
      return tf.customGrad(() => ({ value: outside, gradFunc: (dy: Tensor) => dy }))(x);
    });
    assertClose((await trainOwn(model, rows)).weights, [expectedWeight(0), 0]);
  });

  const penalized = {
    addLoss: () =>
      modelWith((x, layer) => {
        const term = tf.mul(tf.mean(tf.square(x)), 0.5);
        layer.addLoss(() => term as never);
        return x;
      }),
    activityRegularizer: () => modelWith((x) => x, { activityRegularizer: tf.regularizers.l2({ l2: 0.5 }) }),
  };
  for (const [name, create] of Object.entries(penalized)) {
    it(`include ${name}, in training but not in validation`, async () => {
      const { weights, validationLoss } = await trainOwn(create(), rows);
      const w = expectedWeight(0.5);
      assertClose(weights, [w, 0]);
      assertClose([validationLoss], [mean(rows.x.map((x, at) => (w * x - rows.y[at]!) ** 2))]);
    });

    it(`refuse ${name} with an uneven batch`, async () => {
      const program: TrainingProgram = {
        model: create(),
        loss: 'mse',
        optimizer: () => ({ kind: 'sgd', learningRate }),
        data: () => [],
      };
      await assert.rejects(
        captureTraining({ program, parameters: {}, batchSize, paddingSamples: 1, seed: 1 }),
        /a layer adds a term of the whole batch to the loss; make it a multiple/,
      );
    });
  }

  it('may draw with ops, and cache a tensor that is not random', async () => {
    const model = modelWith((x, layer, training) => {
      layer.memory ??= tf.keep(tf.exp(tf.zeros([1])));
      return tf.mul(x, training ? tf.add(layer.memory, tf.mul(tf.randomUniform([]), 0)) : layer.memory);
    });
    assertClose((await trainOwn(model, rows)).weights, [expectedWeight(0), 0]);
  });
});

describe('A trace refuses', () => {
  const refusal = (body: Parameters<typeof modelWith>[0], pattern: RegExp) =>
    assert.rejects(trainOwn(modelWith(body), rows), pattern);
  const lossRefusal = (factor: () => number | Tensor, pattern: RegExp) => {
    const loss = (_: unknown, y: Tensor, p: Tensor) => tf.mul(tf.mean(tf.squaredDifference(y, p)), factor());
    const model = () => tf.sequential({ layers: [tf.layers.dense({ inputShape: [1], units: 1 })] });
    return assert.rejects(trainOwn(model, rows, { loss }), pattern);
  };

  it('Math.random in a layer, a gradient or the loss', async () => {
    const pattern = /Math\.random would run only once.*tf\.randomUniform/;
    await refusal((x) => (Math.random() < 0.5 ? x : tf.neg(x)), pattern);
    await refusal(
      (x) => tf.customGrad(() => ({ value: x, gradFunc: (dy: Tensor) => tf.mul(dy, Math.random()) }))(x),
      pattern,
    );
    await lossRefusal(() => Math.random(), pattern);
  });

  it('a counter in a layer or in the loss', async () => {
    await refusal((x, layer) => tf.mul(x, (layer.calls = (layer.calls ?? 0) + 1)), /the model computes something else/);
    let calls = 0;
    await lossRefusal(() => Math.min(1, calls++ / 20), /the loss computes something else .* in a weight/);
  });

  it('a tensor that a layer carries from one batch to the next', async () => {
    const body = (x: Tensor, layer: Own) => (layer.memory = tf.keep(tf.add(x, layer.memory ?? 0)));
    await refusal(body, /the model computes something else/);
  });

  it('a cached random tensor', async () => {
    await refusal(
      (x, layer) => tf.mul(x, (layer.memory ??= tf.keep(tf.randomUniform([1])))),
      /the model keeps a random/,
    );
    let kept: Tensor | undefined;
    await lossRefusal(() => (kept ??= tf.keep(tf.randomUniform([]))), /the loss keeps a random tensor/);
  });

  it('a variable that the model does not track', async () => {
    const count = tf.variable(tf.scalar(0), false);
    const body = (x: Tensor) => {
      count.assign(tf.add(count, 1));
      return x;
    };
    await refusal(body, /writes a tf\.variable, which the model does not track/);
    const closed = tf.layers.dense({ units: 1 });
    closed.build([null, 1]);
    await refusal((x) => closed.apply(x) as Tensor, /does not track the weights .* in a public field/);
  });

  it('an inner layer that is not built yet', async () => {
    const inner = tf.layers.dense({ name: 'late', units: 1, trainable: false });
    await refusal((x) => inner.apply(x) as Tensor, /late creates its weights only when it is called; build it/);
  });
});
