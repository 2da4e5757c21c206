import assert from 'node:assert/strict';
import { type TrainingJob, trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { ApiError } from '@hayate/operator/kube/errors.ts';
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
    const { ranks, unreadable } = await readFinalReports({ podLog }, job);
    assert.deepEqual(
      ranks.map(({ rank }) => rank),
      [0, 1, 2, 3],
    );
    assert.deepEqual(unreadable, []);
  });

  it('are unreadable if they are invalid, cut off or forbidden, and missing only if their pod is gone', async () => {
    const logs = [
      JSON.stringify({ report: reportOf(0) }),
      JSON.stringify({ report: { ...reportOf(1), seconds: Number.NaN } }),
      JSON.stringify({ report: reportOf(2) }).slice(0, 50),
      new ApiError(403, 'Forbidden', 'cannot get resource "pods/log"'),
      new ApiError(404, 'NotFound', 'no such pod'),
    ];
    const podLog = (_namespace: string, pod: string) => {
      const log = logs[Number(/-w(\d)/.exec(pod)![1])]!;
      return typeof log === 'string' ? Promise.resolve(log) : Promise.reject(log);
    };
    const spec = { workers: { replicas: logs.length, processesPerWorker: 1 } };
    const { ranks, unreadable } = await readFinalReports({ podLog }, {
      metadata: { name: 'moons' },
      spec,
    } as TrainingJob);
    assert.deepEqual([ranks.length, unreadable.length], [1, 3]);
    assert.match(unreadable[0]!, /log of moons-w1-a1: seconds: .*expected number, received null; check that/);
    assert.match(unreadable[1]!, /log of moons-w2-a1: .*JSON/);
    assert.match(unreadable[2]!, /log of moons-w3-a1, .*pods\/log/);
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
