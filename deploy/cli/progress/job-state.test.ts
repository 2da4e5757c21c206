import assert from 'node:assert/strict';
import type { TrainingJob, TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { initialState, observeJob, observeReport } from './job-state.ts';
import { eventLines, plainProgress } from './view.ts';

const job = (status: TrainingJobStatus) =>
  ({ metadata: { name: 'mnist' }, spec: { workers: {}, training: {} }, status }) as TrainingJob;
const running = observeJob(initialState(job({})), job({ phase: 'Running', attempt: 1 })).state;
const report = { job: { uid: 'u1', attempt: 1 }, step: 1, totalSteps: 9, engine: 'wasm' };

describe('observeJob', () => {
  it('counts the restart after a lost pod, although maxRestarts does not', () => {
    assert.equal(observeJob(running, job({ restarts: { counted: 1, uncounted: 2 } })).state.restarts, 3);
  });

  it('says what a replacement waits for', () => {
    const waiting = { type: 'Running', status: 'False', reason: 'Waiting', message: 'node n1 was deleted' } as never;
    const { state, events } = observeJob(running, job({ phase: 'Restarting', attempt: 2, conditions: [waiting] }));
    assert.match(events.flatMap((event) => eventLines(event, state)).join(), /node n1 was deleted/);
  });

  it('says that a restart waits for quota', () => {
    const message = 'exceeded quota: gpus';
    const refused = { type: 'Running', status: 'False', reason: 'QuotaExceeded', message } as never;
    const waiting = { for: 'Quota', since: '', message } as const;
    const { events } = observeJob(running, job({ phase: 'Restarting', attempt: 2, conditions: [refused], waiting }));
    assert.deepEqual(events.at(-1), { event: 'waiting', job: 'mnist', message });
  });

  it('says why a spec is refused, also if the job runs or is suspended', () => {
    const message = 'spec.cleanup.pods is invalid';
    const refused = { type: 'Accepted', status: 'False', reason: 'Invalid', message } as never;
    for (const phase of ['Pending', 'Running', 'Suspended'] as const) {
      const { events } = observeJob(running, job({ phase, attempt: 1, conditions: [refused] }));
      assert.deepEqual(events.at(-1), { event: 'waiting', job: 'mnist', message });
    }
  });

  it('does not repeat the refusal of a spec that has since changed', () => {
    const refused = { type: 'Accepted', status: 'False', message: 'invalid', observedGeneration: 2 } as never;
    const blockedAt = (generation: number) => {
      const metadata = { name: 'mnist', namespace: 'default', uid: 'u1', generation };
      return observeJob(running, { ...job({ phase: 'Pending', conditions: [refused] }), metadata }).state.blockedBy;
    };
    assert.deepEqual([blockedAt(2), blockedAt(3)], ['invalid', undefined]);
  });

  it('reports the first step once, also of a job that has ended before any poll', () => {
    const progress = { step: 1, totalSteps: 1, time: '', timeToFirstStep: { loading: '1.5' } };
    const succeeded = job({ phase: 'Succeeded', attempt: 1, progress });
    const firstSteps = (state: typeof running) =>
      observeJob(state, succeeded).events.filter(({ event }) => event === 'firstStep');
    assert.deepEqual(firstSteps(running), [{ event: 'firstStep', job: 'mnist', secondsByPhase: { loading: 1.5 } }]);
    const polled = observeReport(running, 'u1', { ...report, timeToFirstStep: { loading: 1.5 } });
    assert.deepEqual(firstSteps(polled.state), []);
  });

  it('shows a loss beside the step that it belongs to', () => {
    const { state, events } = observeReport(running, 'u1', { ...report, step: 7, loss: 0.25, lossStep: 5 });
    assert.match(plainProgress(state) ?? '', /step 5\/9, loss 0\.25/);
    assert.partialDeepStrictEqual(events, [{ event: 'progress', step: 7, loss: 0.25, lossStep: 5 }]);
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
