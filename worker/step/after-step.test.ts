import assert from 'node:assert/strict';
import { type AfterStepInputs, afterStep } from './after-step.ts';

const usual: AfterStepInputs = {
  step: 7,
  steps: 100,
  checkpointEverySteps: 10,
  isValidationStep: false,
  stopAfter: undefined,
};
const none = { shouldStop: false, shouldValidate: false, shouldCheckpoint: false, shouldDrain: false };

describe('after a step', () => {
  it('the update is normally deferred to the next step', () => {
    assert.deepEqual(afterStep(usual), none);
  });

  it('the pipeline is drained before a checkpoint, before validation and at the end', () => {
    assert.deepEqual(afterStep({ ...usual, step: 10 }), { ...none, shouldCheckpoint: true, shouldDrain: true });
    assert.deepEqual(afterStep({ ...usual, isValidationStep: true }), {
      ...none,
      shouldValidate: true,
      shouldDrain: true,
    });
    assert.deepEqual(afterStep({ ...usual, step: 100 }), { ...none, shouldDrain: true });
  });

  it('training stops at the requested step, or earlier if validation is due', () => {
    assert.equal(afterStep({ ...usual, stopAfter: 8 }).shouldStop, false);
    assert.equal(afterStep({ ...usual, step: 8, stopAfter: 8 }).shouldStop, true);
    assert.equal(afterStep({ ...usual, isValidationStep: true, stopAfter: 50 }).shouldStop, true);
  });

  it('a stop defers the final validation only if the job has one, and its checkpoints are persistent', () => {
    const last = { ...usual, step: 100, stopAfter: 100, isValidationStep: true, hasPersistentCheckpoints: true };
    assert.equal(afterStep(last).shouldStop, true);
    assert.equal(afterStep({ ...last, isValidationStep: false }).shouldStop, false);
    assert.equal(afterStep({ ...last, hasPersistentCheckpoints: false }).shouldStop, false);
  });
});
