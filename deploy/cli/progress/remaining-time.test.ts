import assert from 'node:assert/strict';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { initialState, observeReport, remainingSeconds } from './job-state.ts';

describe('the remaining time of a resumed job', () => {
  it('excludes the time before its first step', () => {
    const metadata = { name: 'mnist', namespace: 'default', uid: 'u' };
    const spec = { workers: { replicas: 1 }, training: { steps: 400, globalBatchSize: 2 } };
    let state = { ...initialState({ metadata, spec } as unknown as TrainingJob), attempt: 2 };
    const report = (step: number, atMs: number) => {
      const reported = { job: { uid: 'u', attempt: 2 }, step, totalSteps: 400, engine: 'wasm' };
      state = { ...state, ...observeReport(state, 'u', reported, atMs).state };
    };
    report(200, 0);
    report(200, 60_000);
    report(300, 70_000);
    assert.equal(remainingSeconds(state, 70_000), 10);
  });
});
