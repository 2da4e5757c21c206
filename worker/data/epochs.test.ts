import assert from 'node:assert/strict';
import { epochsMessages, totalSteps } from './epochs.ts';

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

describe('epochsMessages', () => {
  it('gives the epochs of a job with steps to three digits', () => {
    assert.deepEqual(epochsMessages({ steps: 60, globalBatchSize: 8 }, 9), [
      'training data: 60 steps with a batch size of 8 are 53.3 epochs of 9 samples',
    ]);
    assert.deepEqual(epochsMessages({ steps: 1, globalBatchSize: 1 }, 30_000_000), [
      'training data: 1 step with a batch size of 1 is 0.0000000333 epochs of 30,000,000 samples',
    ]);
  });

  it('does not round away whole epochs', () => {
    assert.match(epochsMessages({ steps: 1234, globalBatchSize: 4 }, 1).join(), / 4,936 epochs /);
  });

  it('says nothing if the job sets epochs or only evaluates, or if the size of the dataset is unknown', () => {
    assert.deepEqual(epochsMessages({ epochs: 2, globalBatchSize: 8 }, 9), []);
    assert.deepEqual(epochsMessages({ steps: 0, globalBatchSize: 8 }, 9), []);
    assert.deepEqual(epochsMessages({ steps: 60, globalBatchSize: 8 }, undefined), []);
  });
});
