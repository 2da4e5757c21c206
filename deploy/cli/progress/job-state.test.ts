import assert from 'node:assert/strict';
import type { TrainingJob, TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { initialState, observeJob } from './job-state.ts';
import { eventLines } from './view.ts';

const job = (status: TrainingJobStatus) =>
  ({ metadata: { name: 'mnist' }, spec: { workers: {}, training: {} }, status }) as TrainingJob;
const running = observeJob(initialState(job({})), job({ phase: 'Running', attempt: 1 })).state;

describe('observeJob', () => {
  it('counts the restart after a lost pod, although maxRestarts does not', () => {
    assert.equal(observeJob(running, job({ restarts: { counted: 1, uncounted: 2 } })).state.restarts, 3);
  });

  it('says what a replacement waits for', () => {
    const waiting = { type: 'Running', status: 'False', reason: 'Waiting', message: 'node n1 was deleted' } as never;
    const { state, events } = observeJob(running, job({ phase: 'Restarting', attempt: 2, conditions: [waiting] }));
    assert.match(events.flatMap((event) => eventLines(event, state)).join(), /node n1 was deleted/);
  });

  it('warns of an overdue checkpoint', () => {
    const overdue = { type: 'CheckpointOverdue', status: 'True', reason: 'NotWritten', message: 'late' } as never;
    const { state, events } = observeJob(running, job({ phase: 'Running', attempt: 1, conditions: [overdue] }));
    assert.deepEqual(
      events.flatMap((event) => eventLines(event, state)),
      ['mnist: warning: late'],
    );
  });
});
