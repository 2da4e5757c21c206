import assert from 'node:assert/strict';
import type { Phase, TrainingJob } from '@hayate/crds/trainingjob.ts';
import { initialState, observeJob } from './job-state.ts';
import { reportLines } from './report.ts';
import { eventLines } from './view.ts';

const message = 'lost with the pod of rank 0; name a claim';
const job = (phase: Phase) =>
  ({
    metadata: { name: 'mnist', namespace: 'default' },
    spec: { workers: { replicas: 1 }, training: { steps: 4, globalBatchSize: 2 } },
    status: { phase, attempt: 1, conditions: [{ type: 'CheckpointsPersistent', status: 'False', message }] },
  }) as unknown as TrainingJob;

describe('a job without a volume for its model', () => {
  it('warns once at startup and omits the model path from the report', () => {
    const { state, events } = observeJob(initialState(job('Pending')), job('Starting'));
    assert.ok(events.some((event) => eventLines(event, state).includes(`mnist: ${message}`)));
    const ended = observeJob(state, job('Succeeded'));
    assert.ok(!ended.events.some(({ event }) => event === 'ephemeralModel'));

    const rank = { rank: 0, worldSize: 1, steps: 4, seconds: 1, weightsDigest: 'a', model: '/volume/models/mnist' };
    const communication = { bytesByCollective: {}, bucketsByCollective: {} };
    const ranks = [{ ...rank, trained: { steps: 4, seconds: 1, dataSeconds: 0 }, communication, memory: {} }] as never;
    const text = reportLines({ state: ended.state, seconds: 1, message: '', unreadable: [], ranks }).join('\n');
    assert.match(text, /model +lost with its pod; set checkpoint\.volumeClaimName/);
    assert.doesNotMatch(text, /\/volume/);
  });
});
