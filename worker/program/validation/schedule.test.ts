import assert from 'node:assert/strict';
import { checkEpochs, validationSchedule } from './schedule.ts';

const schedule = { steps: 20, globalBatchSize: 8, samples: undefined };
const stepsOf = (...args: Parameters<typeof validationSchedule>) =>
  Array.from({ length: 20 }, (_, at) => at + 1).filter(validationSchedule(...args));

describe('validationSchedule', () => {
  it('is due every everySteps steps and after the last step', () => {
    assert.deepEqual(stepsOf({}, schedule), [20]);
    assert.deepEqual(stepsOf({ everySteps: 7 }, schedule), [7, 14, 20]);
  });

  it('is due at the step that completes an epoch, even if the batch size does not divide it', () => {
    assert.deepEqual(stepsOf({ everyEpochs: 1 }, { ...schedule, samples: 40 }), [5, 10, 15, 20]);
    assert.deepEqual(stepsOf({ everyEpochs: 1 }, { ...schedule, samples: 44 }), [6, 11, 17, 20]);
    assert.deepEqual(stepsOf({ everyEpochs: 2 }, { ...schedule, samples: 44 }), [11, 20]);
  });

  it('rejects everyEpochs if the dataset size is unknown', () => {
    checkEpochs({ everyEpochs: 1 }, 10);
    checkEpochs({}, undefined);
    const advice = /return \{ numSamples, x, y \} from data, or give everySteps instead/;
    assert.throws(() => checkEpochs({ everyEpochs: 1 }, undefined), advice);
  });
});
