import assert from 'node:assert/strict';
import { override } from '../override.ts';
import '@tensorflow/tfjs-backend-cpu';
import type { Initializer } from '../../layers/configured-layer.ts';
import { generator } from '../random.ts';
import { tf } from '../tf.ts';
import { withLargeWeights } from './large-weights.ts';

async function kernelOf(kernelInitializer: Initializer, { filters = 256, seed = 1 } = {}): Promise<Float32Array> {
  using _random = override(Math, { random: generator(seed) });
  const layer = tf.layers.conv2d({ filters, kernelSize: 3, kernelInitializer });
  layer.build([null, 3, 3, 64]);
  return layer.getWeights()[0]!.dataSync() as Float32Array;
}
const fastKernelOf: typeof kernelOf = (...args) => withLargeWeights('sampled', () => kernelOf(...args));

/** The two-sample Kolmogorov-Smirnov statistic of samples of equal size. */
function distance(first: Float32Array, second: Float32Array): number {
  const sorted = second.toSorted();
  let below = 0;
  return first.toSorted().reduce((largest, value, at) => {
    while (sorted[below]! < value) below++;
    return Math.max(largest, Math.abs(at - below) / sorted.length);
  }, 0);
}

describe('withLargeWeights', () => {
  const { glorotNormal, heUniform, randomNormal, randomUniform, truncatedNormal, varianceScaling } = tf.initializers;
  before(() => tf.setBackend('cpu'));

  for (const [name, initializer] of Object.entries({
    glorotNormal: glorotNormal({}),
    heUniform: heUniform({}),
    randomNormal: randomNormal({ mean: 1, stddev: 3 }),
    randomUniform: randomUniform({ minval: 2, maxval: 5 }),
    truncatedNormal: truncatedNormal({ mean: -1, stddev: 2 }),
    varianceScaling: varianceScaling({ mode: 'fanOut', scale: 3 }),
  })) {
    it(`samples TensorFlow.js's distribution for ${name}`, async () => {
      const [fast, stock] = [await fastKernelOf(initializer), await kernelOf(initializer)];
      assert.notEqual(fast[0], stock[0]);
      // The critical value at a significance level of 0.001.
      assert.ok(distance(fast, stock) < 1.95 * Math.sqrt(2 / fast.length));
    });
  }

  it('depends only on the seed', async () => {
    assert.deepEqual(await fastKernelOf(glorotNormal({})), await fastKernelOf(glorotNormal({})));
    assert.notDeepEqual(await fastKernelOf(glorotNormal({})), await fastKernelOf(glorotNormal({}), { seed: 2 }));
  });

  it('leaves small weights and seeded initializers to TensorFlow.js', async () => {
    assert.deepEqual(await fastKernelOf(heUniform({}), { filters: 8 }), await kernelOf(heUniform({}), { filters: 8 }));
    assert.deepEqual(await fastKernelOf(heUniform({ seed: 3 })), await kernelOf(heUniform({ seed: 3 })));
  });
});
