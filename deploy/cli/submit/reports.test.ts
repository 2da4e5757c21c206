import assert from 'node:assert/strict';
import { type TrainingJob, trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { readFinalReports, reportsThroughApi } from './reports.ts';

describe('final reports in pod logs', () => {
  const reportOf = (rank: number) => ({
    rank,
    worldSize: 4,
    steps: 1,
    weightsDigest: 'a',
    engine: 'xla',
    device: 'cpu',
    precision: 'float32',
    seconds: 1,
    trained: { steps: 1, seconds: 1, dataSeconds: 0 },
    communication: { bytesByCollective: {}, bucketsByCollective: {}, exposedSeconds: 0, reasons: [] },
    memory: { predictedPeakBytes: 1, measuredPeakBytes: 1, withoutRecyclingBytes: 1 },
  });

  it('are found for every rank of multi-process workers, in any order', async () => {
    const logs: Record<string, string[]> = {
      'moons-w0-a2': [reportOf(1), reportOf(0)].map((report) => JSON.stringify({ report })),
      'moons-w1-a2': [
        'a library says goodbye',
        ...[reportOf(2), reportOf(3)].map((report) => JSON.stringify({ report })),
      ],
    };
    const podLog = (_namespace: string, pod: string) => Promise.resolve(logs[pod]?.join('\n') ?? '');
    const job = {
      metadata: { name: 'moons', namespace: 'team' },
      spec: { workers: { replicas: 2, processesPerWorker: 2 } },
      status: { attempt: 2 },
    } as TrainingJob;
    const found = await readFinalReports({ podLog }, job);
    assert.deepEqual(
      found.map(({ rank }) => rank),
      [0, 1, 2, 3],
    );
  });
});

describe('the progress of a submitted job', () => {
  it('falls back to the job status after a pod proxy timeout', async () => {
    let requests = 0;
    const proxyGet = (_namespace: string, _pod: string, _port: number, _path: string, signal?: AbortSignal) => {
      requests += 1;
      return new Promise((_, reject) => signal?.addEventListener('abort', () => reject(new Error('late'))));
    };
    const read = reportsThroughApi({ proxyGet }, 1);
    const progress = { step: 7, totalSteps: 9, time: '' };
    const training = { program: { builtin: 'mnist' }, globalBatchSize: 1, steps: 9 };
    const spec = trainingJobSpec.parse({ workers: { replicas: 1 }, training });
    const job = { metadata: { uid: 'u', namespace: 'team' }, spec, status: { attempt: 1, progress } } as TrainingJob;
    assert.equal((await read(job, 'moons-w0-a1'))?.step, 7);
    assert.equal((await read(job, 'moons-w0-a1'))?.step, 7);
    assert.equal(requests, 1);
  });
});
