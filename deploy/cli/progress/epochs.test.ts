import assert from 'node:assert/strict';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { initialState, observeJob, observeReport } from './job-state.ts';
import { progressLine } from './view.ts';

describe('progress of a job with training.epochs', () => {
  it('shows the epoch, and takes the number of steps from rank 0', () => {
    const job = {
      metadata: { name: 'mnist', namespace: 'default', uid: 'u1' },
      spec: { workers: { replicas: 4 }, training: { epochs: 5, globalBatchSize: 256 } },
      status: { phase: 'Running', attempt: 1 },
    } as TrainingJob;
    const report = { job: { uid: 'u1', attempt: 1 }, step: 200, totalSteps: 400, epoch: 2.5, engine: 'wasm' };
    const { state } = observeReport(observeJob(initialState(job), job).state, 'u1', report);
    assert.match(progressLine(observeJob(state, job).state, 120), /50 % +step 200\/400 +epoch 3\/5/);
    // After a change of the data, the steps are no measure of the epochs.
    const resumed = observeReport(state, 'u1', { ...report, epoch: 1.25 }).state;
    assert.match(progressLine(resumed, 120), /step 200\/400 +epoch 2\/5/);
  });
});
