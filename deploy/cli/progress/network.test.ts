import assert from 'node:assert/strict';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { initialState, type Observation, observeJob, observeReport } from './job-state.ts';
import { eventLines } from './view.ts';

const warning = { reason: 'SocketFallback', message: 'rank 1 uses TCP sockets' };
const job = (conditions: object[]) =>
  ({
    metadata: { name: 'gpt2', namespace: 'default' },
    spec: { workers: { replicas: 2 }, training: { steps: 4, globalBatchSize: 2 } },
    status: { attempt: 1, conditions },
  }) as unknown as TrainingJob;
const degraded = job([{ type: 'NetworkDegraded', status: 'True', ...warning }]);
const report = {
  job: { uid: 'u', attempt: 1 },
  step: 0,
  totalSteps: 4,
  engine: 'xla',
  network: { name: 'Socket', nodes: 2, busBytesPerSecond: 1.25e9 },
  warnings: [warning],
};
const linesOf = ({ events, state }: Observation) => events.flatMap((event) => eventLines(event, state));

describe('the network of a followed job', () => {
  const { state: started } = observeJob(initialState(job([])), job([]));

  it('is printed once, with its warnings', () => {
    const first = observeReport(started, 'u', report);
    assert.deepEqual(linesOf(first), [
      'gpt2: NCCL uses Socket between 2 nodes, bus bandwidth 1.25 GB/s',
      'gpt2: warning: rank 1 uses TCP sockets',
    ]);
    assert.deepEqual(linesOf(observeReport(first.state, 'u', report)), []);
    assert.deepEqual(linesOf(observeJob(first.state, degraded)), []);
  });

  it('has its warnings printed from the conditions if rank 0 is out of reach', () => {
    assert.deepEqual(linesOf(observeJob(started, degraded)), ['gpt2: warning: rank 1 uses TCP sockets']);
  });
});
