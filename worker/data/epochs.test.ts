import assert from 'node:assert/strict';
import { totalSteps } from './epochs.ts';

describe('totalSteps', () => {
  it('is training.steps, for any dataset', () => {
    for (const size of [100, undefined]) assert.equal(totalSteps({ steps: 7, globalBatchSize: 8 }, size), 7);
  });

  it('is the fewest steps that cover all epochs', () => {
    assert.equal(totalSteps({ epochs: 3, globalBatchSize: 10 }, 100), 30);
    assert.equal(totalSteps({ epochs: 3, globalBatchSize: 32 }, 100), 10);
    assert.equal(totalSteps({ epochs: 1, globalBatchSize: 32 }, 5), 1);
  });

  it('takes a fraction of an epoch, without a step for a rounding error', () => {
    assert.equal(totalSteps({ epochs: 0.07, globalBatchSize: 1 }, 100), 7);
    assert.equal(totalSteps({ epochs: 1.5, globalBatchSize: 32 }, 100), 5);
  });

  it('rejects epochs of unknown size, and too many steps', () => {
    assert.throws(() => totalSteps({ epochs: 1, globalBatchSize: 1 }, undefined), /set training.steps instead, or/);
    assert.throws(() => totalSteps({ epochs: 2 ** 30, globalBatchSize: 1 }, 2), /amounts to 2147483648 steps/);
  });
});
