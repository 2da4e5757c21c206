import assert from 'node:assert/strict';
import { type AfterStepInputs, afterStep } from './after-step.ts';

const usual: AfterStepInputs = {
  step: 7,
  steps: 100,
  accumulates: false,
  gradientAccumulationSteps: 1,
  checkpointEverySteps: 10,
  isValidationStep: false,
  stopAfter: undefined,
};
const none = { isStopped: false, isMeasured: false, isSaved: false, isDrained: false };

describe('after a step', () => {
  it('the next one begins, and takes in the sums', () => {
    assert.deepEqual(afterStep(usual), none);
  });

  it('all sums are taken in before the state is saved or measured, and at the end', () => {
    assert.deepEqual(afterStep({ ...usual, step: 10 }), { ...none, isSaved: true, isDrained: true });
    assert.deepEqual(afterStep({ ...usual, isValidationStep: true }), { ...none, isMeasured: true, isDrained: true });
    assert.deepEqual(afterStep({ ...usual, step: 100 }), { ...none, isDrained: true });
  });

  it('a checkpoint waits until accumulated gradients have been applied', () => {
    const accumulating = { ...usual, gradientAccumulationSteps: 4 };
    assert.deepEqual(afterStep({ ...accumulating, step: 10, accumulates: true }), none);
    assert.equal(afterStep({ ...accumulating, step: 12 }).isSaved, true);
    assert.equal(afterStep({ ...accumulating, step: 16 }).isSaved, false);
  });

  it('the training stops where it was asked to, and earlier if validation samples would have to be measured', () => {
    assert.equal(afterStep({ ...usual, stopAfter: 8 }).isStopped, false);
    assert.equal(afterStep({ ...usual, step: 8, stopAfter: 8 }).isStopped, true);
    assert.equal(afterStep({ ...usual, isValidationStep: true, stopAfter: 50 }).isStopped, true);
  });
});
