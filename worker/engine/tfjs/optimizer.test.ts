import assert from 'node:assert/strict';
import { captureBackend } from '../capture/capture-backend.ts';
import { generator } from '../random.ts';
import { tf } from '../tf.ts';
import { type OptimizerStep, slotNamesOf } from '../updates.ts';
import { applyUpdate, Norms } from './optimizer.ts';

const cases = {
  sgd: { ours: () => ({ kind: 'sgd', learningRate: 0.1 }), stock: () => tf.train.sgd(0.1) },
  momentum: {
    ours: () => ({ kind: 'momentum', learningRate: 0.1, momentum: 0.9, nesterov: false }),
    stock: () => tf.train.momentum(0.1, 0.9),
  },
  'momentum with Nesterov': {
    ours: () => ({ kind: 'momentum', learningRate: 0.1, momentum: 0.9, nesterov: true }),
    stock: () => tf.train.momentum(0.1, 0.9, true),
  },
  adam: {
    ours: (step: number) => ({ kind: 'adam', learningRate: 0.1, beta1: 0.9, beta2: 0.999, epsilon: 1e-7, step }),
    stock: () => tf.train.adam(0.1, 0.9, 0.999, 1e-7),
  },
  rmsprop: {
    ours: () => ({ kind: 'rmsprop', learningRate: 0.1, decay: 0.9, momentum: 0, centered: false, epsilon: 1e-7 }),
    stock: () => tf.train.rmsprop(0.1, 0.9),
  },
  'centred rmsprop with momentum': {
    ours: () => ({ kind: 'rmsprop', learningRate: 0.1, decay: 0.9, momentum: 0.9, centered: true, epsilon: 0.01 }),
    // TensorFlow.js subtracts epsilon from the variance, whereas Keras adds it.
    stock: () => tf.train.rmsprop(0.1, 0.9, 0.9, -0.01, true),
  },
  adagrad: {
    ours: () => ({ kind: 'adagrad', learningRate: 0.1, epsilon: 1e-7 }),
    stock: () => tf.train.adagrad(0.1, 0),
  },
} satisfies Record<string, { ours: (step: number) => OptimizerStep; stock: () => InstanceType<typeof tf.Optimizer> }>;

describe('applyUpdate', () => {
  before(async () => {
    await captureBackend();
  });

  for (const [name, { ours, stock }] of Object.entries(cases)) {
    it(`matches TensorFlow.js's ${name} for ten steps`, () => {
      const random = generator(3);
      const start = Float32Array.from({ length: 6 }, () => random() - 0.5);
      const variable = tf.variable(tf.tensor(start));
      const optimizer = stock();
      const weights = start.slice();
      const slots = slotNamesOf(ours(1)).map(() => new Float32Array(start.length));
      for (let step = 1; step <= 10; step++) {
        const gradient = Float32Array.from({ length: 6 }, () => random() - 0.5);
        const four = gradient.map((value) => value * 4);
        optimizer.applyGradients([{ name: variable.name, tensor: tf.tensor(gradient) }]);
        assert.equal(applyUpdate(weights, slots, four, 0.25, ours(step)), true);
      }
      // TensorFlow.js computes 1 − beta^step in float32, which is accurate to only about four digits in early steps.
      variable.dataSync().forEach((expected, at) => {
        assert.ok(Math.abs(weights[at]! - expected) < 1e-5, `${weights[at]} is not ${expected}`);
      });
      variable.dispose();
    });
  }

  const near = (actual: Iterable<number>, expected: readonly number[]) =>
    [...actual].forEach((value, at) =>
      assert.ok(Math.abs(value - expected[at]!) < 1e-6, `${value} is not ${expected[at]}`),
    );

  it('clips by norm, then by value, then adds the L2 penalty', () => {
    const [variable, norms] = [Float32Array.of(1, 2), new Norms()];
    const sum = Float32Array.of(60, 80); // the norm is 10 after scaling by 0.1
    applyUpdate(variable, [], sum, 0.1, { kind: 'gradientNorm', starts: true }, norms);
    const limits = { clipNorm: 1, clipValue: 0.7, l2: 0.1 };
    applyUpdate(variable, [], sum, 0.1, { kind: 'sgd', learningRate: 1, ...limits }, norms);
    near(variable, [1 - 0.6 - 0.1, 2 - 0.7 - 0.2]);
  });

  it('accumulates a norm across tensors and blocks', () => {
    const norms = new Norms();
    for (const [at, length] of [3, 4096, 9001].entries()) {
      const ones = new Float32Array(length).fill(1);
      applyUpdate(ones.slice(), [], ones, 2, { kind: 'gradientNorm', starts: at === 0 }, norms);
    }
    assert.equal(norms.gradient, 4 * (3 + 4096 + 9001));
  });

  it('decouples weight decay from the gradient in adamw', () => {
    const variable = Float32Array.of(1, -2);
    const settings = { learningRate: 0.1, beta1: 0.9, beta2: 0.999, epsilon: 0, step: 1, weightDecay: 0.5 };
    const slots = [new Float32Array(2), new Float32Array(2)];
    applyUpdate(variable, slots, Float32Array.of(7, 0.01), 1, { kind: 'adam', ...settings });
    near(variable, [0.95 - 0.1, -1.9 - 0.1]);
  });
});
