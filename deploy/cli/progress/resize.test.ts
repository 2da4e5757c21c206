import assert from 'node:assert/strict';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { initialState, type Observation, observeJob } from './job-state.ts';
import { eventLines } from './view.ts';

const shrink = { time: '2026-01-01T00:00:00Z', from: 4, to: 3, message: 'a node is missing' };
const growth = { time: '2026-01-01T01:00:00Z', from: 3, to: 4, message: 'it is back' };
const job = (...resizes: (typeof shrink)[]) =>
  ({
    metadata: { name: 'sft', namespace: 'default' },
    spec: { workers: { replicas: 4 }, training: { steps: 4, globalBatchSize: 8 } },
    status: { attempt: 1, elastic: { replicas: resizes[0]?.to, resizes } },
  }) as unknown as TrainingJob;
const linesOf = ({ events, state }: Observation) => events.flatMap((event) => eventLines(event, state));

describe('the size of a followed job', () => {
  it('is printed once for each change', () => {
    const shrunk = observeJob(initialState(job()), job(shrink));
    assert.deepEqual(linesOf(shrunk), ['sft: resizing from 4 to 3 workers: a node is missing']);
    assert.equal(shrunk.state.workers, 3);
    assert.deepEqual(linesOf(observeJob(shrunk.state, job(growth, shrink))), [
      'sft: resizing from 3 to 4 workers: it is back',
    ]);
  });

  it('is corrected if a growth did not get its workers', () => {
    const growing = observeJob(initialState(job()), job(growth, shrink));
    const refused = { ...growth, to: 3, message: 'there is no quota' };
    assert.deepEqual(linesOf(observeJob(growing.state, job(refused, shrink))), [
      'sft: staying at 3 workers: there is no quota',
    ]);
  });
});
