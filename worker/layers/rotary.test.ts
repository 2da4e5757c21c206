import assert from 'node:assert/strict';
import '@tensorflow/tfjs-backend-cpu';
import * as tf from '@tensorflow/tfjs-core';
import { rotate } from './rotary.ts';

describe('rotate', () => {
  it('turns each pair by its position times its frequency, also far beyond the first block of positions', async () => {
    await tf.setBackend('cpu');
    const [length, scale] = [10_000, 1.5];
    const frequencies = [1, 0.013];
    const units = tf.tile<tf.Tensor4D>(tf.tensor4d([1, 1, 0, 0], [1, 1, 1, 4]), [1, length, 1, 1]);
    const rotated = rotate(units, { frequencies, scale }).dataSync();
    for (let position = 0; position < length; position++) {
      const angles = frequencies.map((frequency) => position * frequency);
      const expected = [...angles.map(Math.cos), ...angles.map(Math.sin)];
      const errors = expected.map((value, at) => Math.abs(scale * value - rotated[4 * position + at]!));
      assert.ok(Math.max(...errors) < 1e-7, `position ${position} is off by ${errors.join()}`);
    }
  });
});
