import assert from 'node:assert/strict';
import { generator } from '../engine/random.ts';
import { sampleInto } from './random-input.ts';

const at = { seed: 1, pass: 2, rank: 3 };

describe('sampleInto', () => {
  it('samples uniform values within the bounds', () => {
    const target = new Float32Array(10_000);
    sampleInto({ value: 0, distribution: { kind: 'uniform', min: -2, max: 4 } }, 0, at, target);
    assert.ok(target.every((value) => value >= -2 && value < 4));
    assert.ok(Math.abs(target.reduce((a, b) => a + b) / target.length - 1) < 0.1);
  });

  it('samples normal values with the requested mean and standard deviation, also for an odd count', () => {
    const target = new Float32Array(10_001);
    sampleInto({ value: 0, distribution: { kind: 'normal', mean: 1, stddev: 2 } }, 0, at, target);
    const mean = target.reduce((a, b) => a + b) / target.length;
    const variance = target.reduce((sum, value) => sum + (value - mean) ** 2, 0) / target.length;
    assert.ok(Math.abs(mean - 1) < 0.1 && Math.abs(variance - 4) < 0.3);
  });

  it('samples different values for each random input of a step', () => {
    const [first, second] = [new Float32Array(8), new Float32Array(8)];
    const randomInput = { value: 0, distribution: { kind: 'uniform', min: 0, max: 1 } } as const;
    sampleInto(randomInput, 0, at, first);
    sampleInto(randomInput, 1, at, second);
    assert.notDeepEqual(first, second);
  });
});

describe('generator', () => {
  it('depends on every seed and on their order', () => {
    const firsts = [[1], [2], [1, 0], [0, 1], [1, 2], [2, 1], [2 ** 32 + 1]].map((seeds) => generator(...seeds)());
    assert.equal(new Set(firsts).size, firsts.length);
    assert.equal(generator(1, 2)(), generator(1, 2)());
  });
});
