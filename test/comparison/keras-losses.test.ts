import assert from 'node:assert/strict';
import { buildTraining } from '../../worker/compile/build.ts';
import { captureBackend } from '../../worker/engine/capture/capture-backend.ts';
import { openEngine } from '../../worker/engine/open.ts';
import { tf } from '../../worker/engine/tf.ts';
import type { Batch, Loss, LossName, TrainingProgram } from '../../worker/program/define.ts';
import { train } from './train.ts';

type Activation = 'softmax' | 'sigmoid' | 'linear';

const x = Float32Array.from({ length: 8 }, (_, at) => 2 * Math.sin(at + 1));
const indices = Float32Array.of(0, 2, 1, 1);
const oneHot = Float32Array.of(1, 0, 0, 0, 0, 1, 0, 1, 0, 0, 1, 0);
const signs = oneHot.map((label) => 2 * label - 1);

/** One output per activation, named after it. */
function classifier(activations: Activation[]) {
  const inputs = tf.input({ shape: [2] });
  const kernelInitializer = tf.initializers.randomNormal({ stddev: 1, seed: 3 });
  const head = (activation: Activation) =>
    tf.layers.dense({ units: 3, activation, name: activation, kernelInitializer });
  return tf.model({ inputs, outputs: activations.map((each) => head(each).apply(inputs) as typeof inputs) });
}

/** The losses of three SGD steps; the later ones also check the gradients. */
async function hayate(loss: Loss, activations: Activation[], y: Batch['x']) {
  const program: TrainingProgram = {
    model: () => classifier(activations),
    loss,
    optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
    data: () => [1, 2, 3].map(() => ({ x, y })),
  };
  const request = { program, parameters: {}, batchSize: 4, seed: 1, recycling: true, engine: await openEngine('wasm') };
  return (await train(await buildTraining(request), 3)).losses;
}

async function assertLikeFit(actual: readonly number[], loss: string[], activations: Activation[], ys: Float32Array[]) {
  await captureBackend();
  const model = classifier(activations);
  model.compile({ optimizer: tf.train.sgd(0.1), loss });
  const targets = ys.map((y) => tf.tensor(y, [4, y.length / 4]));
  const { history } = await model.fit(tf.tensor(x, [4, 2]), targets, { epochs: 3, shuffle: false });
  for (const [step, expected] of (history['loss'] as number[]).entries()) {
    const error = Math.abs((actual[step] as number) - expected);
    assert.ok(error < 1e-4 * Math.max(1, expected), `step ${step}: ${actual[step]}, expected ${expected}`);
  }
}

describe('Keras loss names', () => {
  const cases: [tfjs: LossName, keras: LossName, Activation, Float32Array][] = [
    ['categoricalCrossentropy', 'categorical_crossentropy', 'softmax', oneHot],
    ['sparseCategoricalCrossentropy', 'sparse_categorical_crossentropy', 'softmax', indices],
    ['binaryCrossentropy', 'binary_crossentropy', 'sigmoid', oneHot],
    ['meanSquaredError', 'mse', 'linear', signs],
    ['meanAbsoluteError', 'mean_absolute_error', 'linear', signs],
    ['meanAbsolutePercentageError', 'mape', 'linear', signs],
    ['meanSquaredLogarithmicError', 'msle', 'sigmoid', oneHot],
    ['logcosh', 'log_cosh', 'linear', signs],
    ['squaredHinge', 'squared_hinge', 'linear', signs],
    ['categoricalHinge', 'categorical_hinge', 'softmax', oneHot],
    ['kullbackLeiblerDivergence', 'kl_divergence', 'softmax', oneHot],
    ['cosineProximity', 'cosine_similarity', 'linear', signs],
  ];
  for (const [tfjs, keras, activation, y] of cases) {
    it(`${tfjs} and ${keras} train as in model.fit`, async () => {
      for (const name of [tfjs, keras])
        await assertLikeFit(await hayate(name, [activation], y), [tfjs], [activation], [y]);
    });
  }

  for (const [fn, , activation, y] of cases.slice(0, 3)) {
    it(`${fn} takes logits if and only if fromLogits is true`, async () => {
      await assertLikeFit(await hayate({ fn, fromLogits: true }, ['linear'], y), [fn], [activation], [y]);
      await assert.rejects(hayate(fn, ['linear'], y), new RegExp(`activation: '${activation}', or .*fromLogits: true`));
      await assert.rejects(hayate({ fn, fromLogits: true }, [activation], y), /remove either fromLogits or/);
    });
  }

  it('hinge treats a label of 0 as -1', async () => {
    await assertLikeFit(await hayate('hinge', ['linear'], oneHot), ['hinge'], ['linear'], [signs]);
  });

  it('a list has one loss per output, in order', async () => {
    const losses: LossName[] = ['categoricalCrossentropy', 'meanSquaredError'];
    const outputs: Activation[] = ['softmax', 'linear'];
    const y = { softmax: oneHot, linear: signs };
    await assertLikeFit(await hayate(losses, outputs, y), losses, outputs, [oneHot, signs]);
    await assert.rejects(hayate(['mse'], outputs, y), /a list of 1, and the outputs of the model are softmax, linear/);
  });
});
