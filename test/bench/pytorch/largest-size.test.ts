import assert from 'node:assert/strict';
import { largestSize } from './largest-size.ts';

describe('largestSize', () => {
  const largest = (peakOf: (size: number) => number, budgetBytes: number) =>
    largestSize(async (size) => peakOf(size), { firstSize: 8, baseBytes: 100, budgetBytes });

  it('is exact for a linear peak', async () => {
    const sizes = [120, 175, 10_155].map((budgetBytes) => largest((size) => 150 + 10 * size, budgetBytes));
    assert.deepEqual(await Promise.all(sizes), [0, 2, 1000]);
  });

  it('keeps the only size that a model accepts', async () => {
    assert.equal(await largest((size) => (size === 8 ? 200 : Infinity), 1000), 8);
  });
});
