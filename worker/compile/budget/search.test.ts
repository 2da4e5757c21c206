import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { fitBudget } from './fit.ts';
import { largestSize } from './largest-size.ts';
import { StrategySearch } from './search.ts';
import type { Strategy } from './strategy.ts';

const space = {
  recomputation: [0, 1, 2, 3],
  forwardSegments: [4],
  lossChunks: [1, 2, 4],
  microBatches: [1],
  shardOptimizer: [false, true],
};
const bytesOf = ({ recomputation, lossChunks, shardOptimizer }: Strategy) =>
  1000 - 160 * recomputation + 400 / lossChunks + (shardOptimizer ? 100 : 200);
const newSearch = () =>
  new StrategySearch(space, async (strategy) => ({
    peakBytes: bytesOf(strategy),
    time: 100 + 10 * strategy.recomputation + strategy.lossChunks + 20 * Number(strategy.shardOptimizer),
    recomputedFraction: 0,
  }));

describe('StrategySearch', () => {
  it('uses the cheapest savings first, and no more than the budget requires', async () => {
    const chosen = async (budgetBytes: number) => {
      const { recomputation, lossChunks, shardOptimizer } = (await newSearch().choose(budgetBytes)).strategy;
      return [recomputation, lossChunks, shardOptimizer];
    };
    assert.deepEqual(await chosen(1600), [0, 1, false]);
    assert.deepEqual(await chosen(1400), [0, 2, false]);
    assert.deepEqual(await chosen(1060), [1.5, 4, false]);
    assert.deepEqual(await chosen(800), [2.5, 4, true]);
    assert.deepEqual(await chosen(1), [3, 4, true]);
  });
});

describe('fitBudget', () => {
  it('meets every feasible budget in at most four compilations, however wrong the estimates are', async () => {
    const errors = fc.func(fc.integer({ min: -200, max: 400 }));
    const property = fc.asyncProperty(errors, fc.nat(1500), async (errorOf, slackBytes) => {
      let compilations = 0;
      const compile = async (strategy: Strategy) => {
        compilations += 1;
        return { peakBytes: bytesOf(strategy) + errorOf(strategy) };
      };
      const budgetBytes = (await fitBudget(newSearch(), 0, compile)).peakBytes + slackBytes;
      compilations = 0;
      assert.ok((await fitBudget(newSearch(), budgetBytes, compile)).peakBytes <= budgetBytes);
      assert.ok(compilations <= 4);
    });
    await fc.assert(property);
  });
});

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
