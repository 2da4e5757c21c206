import assert from 'node:assert/strict';
import { captureBackend } from '../engine/capture/capture-backend.ts';
import { tf } from '../engine/tf.ts';
import { distributionOf } from './distribution.ts';

describe('distributionOf', () => {
  before(async () => {
    await captureBackend(); // also selects the TensorFlow.js CPU backend
  });

  it('distinguishes normal from uniform samples, even with only two values', () => {
    for (const count of [2, 3, 50]) {
      for (const seed of [0.1, 0.5, 0.9]) {
        const drawn = (tensor: ReturnType<typeof tf.zeros>) => tensor.dataSync() as Float32Array;
        const normal = drawn(tf.randomNormal([count], 0.5, 2, 'float32', seed));
        assert.deepEqual(distributionOf(normal, seed), { kind: 'normal', mean: 0.5, stddev: 2 });
        const uniform = drawn(tf.randomUniform([count], -1, 3, 'float32', seed));
        assert.deepEqual(distributionOf(uniform, seed), { kind: 'uniform', min: -1, max: 3 });
      }
    }
  });

  it('says so if a single value does not determine the distribution', () => {
    const sample = tf.randomNormal([1], 0, 0.3, 'float32', 0.5).dataSync() as Float32Array;
    assert.throws(() => distributionOf(sample, 0.5), /only one or two values/);
  });

  it('accepts parameters with many digits, such as the standard deviation of gaussianDropout', () => {
    for (const stddev of [Math.sqrt(0.6 / 0.4), Math.SQRT2, 1 / 3]) {
      const found = distributionOf(tf.randomNormal([1000], 1, stddev, 'float32', 0.5).dataSync() as Float32Array, 0.5);
      assert.ok(
        found.kind === 'normal' && Math.abs(found.stddev / stddev - 1) < 1e-5 && Math.abs(found.mean - 1) < 1e-5,
      );
    }
  });
});
