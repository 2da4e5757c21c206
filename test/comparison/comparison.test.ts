import assert from 'node:assert/strict';
import { env } from 'node:process';
import { shapeBackends } from '../../worker/engine/capture/capture-backend.ts';
import { installProblem } from '../../worker/engine/install/installed.ts';
import { openEngine } from '../../worker/engine/open.ts';
import { tested } from '../../worker/engine/testing/tested.ts';
import { tf } from '../../worker/engine/tf.ts';
import { compare } from './compare.ts';
import type { Described, DescribedLayer } from './described.ts';
import { randomTraining } from './random-training.ts';

const layer = (kind: string, config: DescribedLayer['config'] = {}): DescribedLayer => ({ kind, config });

const training = (input: readonly number[], ...layers: readonly DescribedLayer[]): Described => ({
  seed: 3,
  batchSize: 2,
  input,
  layers,
  loss: 'meanSquaredError',
  optimizer: { kind: 'sgd', learningRate: 0.01 },
  recycling: true,
  alone: false,
});

/** Where kernels of a library below, or gradients of TensorFlow.js, are wrong. */
const traps: Readonly<Record<string, Described>> = {
  'a last weight of one column': training(
    [3],
    layer('dense', { units: 4 }),
    layer('dense', { units: 1, useBias: false }),
  ),
  'pooling over three axes of windows without a positive element': training(
    [4, 4, 4, 2],
    layer('dense', { units: 2 }),
    layer('maxPooling3d', { poolSize: 2 }),
  ),
  'the first of equal elements, pooled over three axes': training(
    [6, 1, 5, 1],
    layer('layerNormalization'), // of one channel: all are 0
    layer('dropout', { rate: 0.2 }),
    layer('maxPooling3d', { poolSize: [3, 1, 1] }),
    layer('dense', { units: 5 }),
  ),
  'the mean over three axes of windows that padding cuts': training(
    [3, 4, 5, 1],
    layer('dense', { units: 2 }),
    layer('averagePooling3d', { poolSize: [1, 3, 2], padding: 'same' }),
  ),
  'the largest of equal elements': training(
    [3, 2, 2],
    layer('dense', { units: 2 }),
    layer('upSampling2d'),
    layer('globalMaxPooling2d'),
  ),
  'normalisation without scale and centre': training(
    [4],
    layer('dense', { units: 3 }),
    layer('batchNormalization', { scale: false }),
    layer('layerNormalization', { scale: false, center: false }),
    layer('batchNormalization', { center: false, axis: 1 }),
  ),
  'a recurrent layer of one time step': training(
    [1, 2],
    layer('gru', { units: 2, returnSequences: true }),
    layer('simpleRNN', { units: 1 }),
  ),
  'a layer that is applied to one time step': training(
    [1, 3, 2],
    layer('timeDistributed', { layer: layer('conv1d', { filters: 2, kernelSize: 1, activation: 'selu' }) }),
    layer('dense', { units: 1 }),
  ),
};

const perTest = 25;

for (const engine of ['wasm', 'native'] as const) {
  describe(`the engine ${engine}${engine === 'native' ? ` on the ${tested.device}` : ''}${engine === 'native' ? ' @native' : ''}`, () => {
    before(async function () {
      await shapeBackends(); // leaves TensorFlow.js on its plain backend
      const problem = engine === 'native' ? installProblem(env, tested.device) : undefined;
      if (problem === undefined) return;
      console.log(`      left out: ${problem}`);
      this.skip();
    });

    const judge = (described: Described) =>
      compare(() => openEngine(engine, engine === 'native' ? tested : undefined), described);

    for (const [name, described] of Object.entries(traps)) {
      it(`comes to the numbers of plain TensorFlow.js for ${name}`, async () => {
        const verdict = await judge(described);
        assert.equal(verdict.kind, 'equal', JSON.stringify(verdict));
      });
    }

    for (let first = 0; first < 8 * perTest; first += perTest) {
      it(`comes to the same losses, gradients and weights for random models ${first} to ${first + perTest - 1}`, async () => {
        let equal = 0;
        for (let index = first; index < first + perTest; index++) {
          const described = randomTraining(tf, 1, index);
          const verdict = await judge(described);
          assert.notEqual(verdict.kind, 'different', `${JSON.stringify(verdict)} for ${JSON.stringify(described)}`);
          if (verdict.kind === 'equal') equal += 1;
        }
        assert.ok(equal > 0.6 * perTest, `only ${equal} of ${perTest} could be compared`);
      });
    }
  });
}
