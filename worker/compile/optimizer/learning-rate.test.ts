import assert from 'node:assert/strict';
import type { LearningRate } from '../../program/optimizer.ts';
import { learningRateAt, warmupWarnings } from './learning-rate.ts';

describe('learningRateAt', () => {
  const ratesOf = (rate: LearningRate, steps = 8) =>
    Array.from({ length: steps }, (_, step) => Number(learningRateAt(rate, step, steps).toFixed(4)));

  it('accepts a constant or a function of the completed step count', () => {
    assert.deepEqual(ratesOf(0.5, 2), [0.5, 0.5]);
    assert.deepEqual(
      ratesOf((step) => 1 / (1 + step), 3),
      [1, 0.5, 0.3333],
    );
  });

  it('warms up from 0 to the peak, as in transformers, and then decays to the end value', () => {
    assert.deepEqual(ratesOf({ peak: 1, warmupSteps: 4 }), [0, 0.25, 0.5, 0.75, 1, 1, 1, 1]);
    const falling = { peak: 1, warmupSteps: 2, decay: 'linear', totalSteps: 6, end: 0.2 } as const;
    assert.deepEqual(ratesOf(falling), [0, 0.5, 1, 0.8, 0.6, 0.4, 0.2, 0.2]);
    assert.deepEqual(ratesOf({ peak: 1, decay: 'cosine' }, 4), [1, 0.8536, 0.5, 0.1464]);
    assert.deepEqual(
      ratesOf({ peak: 1, decay: { milestones: [2, 5], gamma: 0.1 } }, 7),
      [1, 1, 0.1, 0.1, 0.1, 0.01, 0.01],
    );
  });

  it('warms up for a share of the updates, rounded up as in transformers', () => {
    assert.deepEqual(ratesOf({ peak: 1, warmupRatio: 0.3, decay: 'cosine' }, 5), [0, 0.5, 1, 0.75, 0.25]);
  });

  it('names the step for which a function returns an invalid rate', () => {
    for (const returned of [Number.NaN, -1, undefined]) {
      assert.throws(() => learningRateAt(() => returned as number, 3, 9), /for step 3 it returned (NaN|-1|undefined)/);
    }
  });
});

describe('warmupWarnings', () => {
  it('says how far the rate gets if the job ends during its warmup', () => {
    assert.match(
      warmupWarnings({ peak: 1, warmupSteps: 20 }, 13).join(),
      /takes 20 steps, .* only 13, .* only 0\.6 of 1;/,
    );
    assert.match(warmupWarnings({ peak: 1, warmupRatio: 0.5, totalSteps: 40 }, 13).join(), /takes 20 steps/);
    for (const rate of [1, { peak: 1, warmupSteps: 13 }, { peak: 1, warmupRatio: 1 }])
      assert.deepEqual(warmupWarnings(rate, 13), []);
  });
});
