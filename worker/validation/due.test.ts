import assert from 'node:assert/strict';
import { checkEpochs, validationSchedule } from './due.ts';

const schedule = { steps: 20, globalBatchSize: 8, samples: undefined, gradientAccumulationSteps: 1 };
const stepsOf = (...asked: Parameters<typeof validationSchedule>) =>
  Array.from({ length: 20 }, (_, at) => at + 1).filter(validationSchedule(...asked));

describe('validationSchedule', () => {
  it('is the last step, and every so many', () => {
    assert.deepEqual(stepsOf({}, schedule), [20]);
    assert.deepEqual(stepsOf({ everySteps: 7 }, schedule), [7, 14, 20]);
  });

  it('is the step that ends an epoch, also where batches do not divide it', () => {
    assert.deepEqual(stepsOf({ everyEpochs: 1 }, { ...schedule, samples: 40 }), [5, 10, 15, 20]);
    assert.deepEqual(stepsOf({ everyEpochs: 1 }, { ...schedule, samples: 44 }), [6, 11, 17, 20]);
    assert.deepEqual(stepsOf({ everyEpochs: 2 }, { ...schedule, samples: 44 }), [11, 20]);
  });

  it('waits for the update where gradients of several steps are added up', () => {
    const isDue = validationSchedule({ everySteps: 5 }, { ...schedule, gradientAccumulationSteps: 4 });
    assert.deepEqual([4, 8, 12, 16, 20].filter(isDue), [8, 12, 16, 20]);
  });

  it('refuses epochs where nobody knows how long one is', () => {
    checkEpochs({ everyEpochs: 1 }, 10);
    checkEpochs({}, undefined);
    const advice = /return \{ numSamples, x, y \} from data, or give everySteps instead/;
    assert.throws(() => checkEpochs({ everyEpochs: 1 }, undefined), advice);
  });
});
