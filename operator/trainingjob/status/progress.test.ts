import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, type Server } from 'node:http';
import { type AddressInfo } from 'node:net';
import type { WorkerReport } from '@hayate/crds/worker-report.ts';
import type { Pod } from '../../kube/core.ts';
import { ManualClock } from '../../kube/testing/manual-clock.ts';
import { parseReport, ReportReader } from './progress.ts';

const report: WorkerReport = { job: { uid: 'u', attempt: 2 }, step: 5, totalSteps: 10, engine: 'wasm' };
const rank0 = { pod: 'w0', address: '127.0.0.1', port: 0 };
const source = { uid: 'u', attempt: 2, workers: [rank0] };

describe('ReportReader', () => {
  let server: Server | undefined;
  let reader: ReportReader | undefined;

  afterEach(async () => {
    reader?.close();
    server?.closeAllConnections();
    await new Promise<void>((resolve) => (server === undefined ? resolve() : server.close(() => resolve())));
    server = undefined;
  });

  const serve = async (body: string, statusCode = 200) => {
    let requests = 0;
    server = createServer((request, response) => {
      requests += 1;
      response.statusCode = statusCode;
      response.end(request.url === '/status' ? body : '');
    });
    server.listen(0, rank0.address);
    await once(server, 'listening');
    rank0.port = (server.address() as AddressInfo).port;
    return () => requests;
  };

  const poll = async (clock: ManualClock, reports: string[], isStarting?: true) => {
    reader = new ReportReader({ clock, onReport: (key) => reports.push(key) });
    reader.follow('n/vgg', { ...source, ...(isStarting && { isStarting }) });
    clock.advance(0);
    // The next poll is scheduled after the response arrives.
    const deadline = performance.now() + 4000;
    while (clock.waitingMs.length === 0) {
      assert.ok(performance.now() < deadline, 'the poll did not complete');
      await new Promise((resolve) => setTimeout(resolve, 2));
    }
  };

  for (const compilation of [undefined, { done: 1, cached: 0, total: 2, seconds: 9 }]) {
    it(`${compilation ? 'accepts compilation progress' : 'ignores the step'} of a rank 0 that is not ready`, async () => {
      await serve(JSON.stringify({ ...report, compilation }));
      await poll(new ManualClock(), [], true);
      assert.deepEqual(reader?.latest('n/vgg'), compilation && { ...report, compilation });
    });
  }

  it('polls every 5 s and keeps the latest report after the worker is gone', async () => {
    const requests = await serve(JSON.stringify(report));
    const clock = new ManualClock();
    const reports: string[] = [];
    await poll(clock, reports);
    assert.deepEqual(reports, ['n/vgg']);
    assert.deepEqual(clock.waitingMs, [5000]);
    reader?.follow('n/vgg', source);
    assert.deepEqual(clock.waitingMs, [5000], 'an unchanged source does not trigger a poll');
    reader?.follow('n/vgg', undefined);
    assert.deepEqual(clock.waitingMs, []);
    assert.deepEqual(reader?.latest('n/vgg'), report);
    reader?.forget('n/vgg');
    assert.equal(reader?.latest('n/vgg'), undefined);
    assert.equal(requests(), 1);
  });

  it('tells a refused poll from a worker that has no report yet', async () => {
    await serve('/status needs a token', 403);
    const reports: string[] = [];
    await poll(new ManualClock(), reports);
    assert.deepEqual(reader?.poll('n/vgg')?.pollAnswers, [{ pod: 'w0', isRefused: true }]);
    assert.deepEqual(reports, ['n/vgg']);
  });

  it('ignores invalid and oversized responses', async () => {
    for (const body of ['<html>', '{}', `"${'x'.repeat(100_000)}"`]) {
      await serve(body);
      await poll(new ManualClock(), []);
      assert.equal(reader?.latest('n/vgg'), undefined);
      reader?.close();
      server?.closeAllConnections();
      await new Promise((resolve) => server?.close(resolve));
      server = undefined;
    }
  });

  it('asks the other workers if rank 0 does not answer, and takes it for silent the second time', async () => {
    const lostPeer = { rank: 0, message: 'rank 0 was silent' };
    await serve(JSON.stringify({ ...report, lostPeer }));
    const clock = new ManualClock();
    let polled = Promise.withResolvers<void>();
    reader = new ReportReader({ clock, onReport: () => polled.resolve() });
    const closed = { ...rank0, port: 1 };
    reader.follow('n/vgg', { ...source, workers: [closed, { ...rank0, pod: 'w1' }] });
    for (const isSilent of [undefined, true]) {
      polled = Promise.withResolvers();
      clock.advance(5000);
      await polled.promise;
      const expected = [
        { pod: 'w0', ...(isSilent && { isSilent }) },
        { pod: 'w1', lostPeer },
      ];
      assert.partialDeepStrictEqual(reader.poll('n/vgg')?.pollAnswers, expected);
      assert.equal(reader.poll('n/vgg')?.pollAnswers[0]?.isSilent, isSilent);
    }
  });

  for (const overdueCheckpointStep of [undefined, 1])
    it(`asks ${overdueCheckpointStep ? 'all workers if a checkpoint is late' : 'only a rank 0 that trains'}`, async () => {
      const requests = await serve(JSON.stringify({ ...report, overdueCheckpointStep }));
      const clock = new ManualClock();
      const polled = Promise.withResolvers<void>();
      reader = new ReportReader({ clock, onReport: () => polled.resolve() });
      reader.follow('n/vgg', { ...source, workers: [rank0, { ...rank0, pod: 'w1' }] });
      clock.advance(0);
      await polled.promise;
      assert.equal(requests(), overdueCheckpointStep ? 2 : 1);
    });

  it('keeps polling an unreachable worker', async () => {
    const clock = new ManualClock();
    await poll(clock, []);
    assert.deepEqual(clock.waitingMs, [5000]);
  });
});

describe('ReportReader with a terminated pod', () => {
  const pod = (finalReport: unknown, { uid = 'u', attempt = 2, index = 0 } = {}): Pod => ({
    apiVersion: 'v1',
    kind: 'Pod',
    metadata: {
      name: `vgg-w${index}-a${attempt}`,
      labels: { 'hayate.dev/attempt': String(attempt), 'hayate.dev/worker-index': String(index) },
      ownerReferences: [{ apiVersion: 'v1', kind: 'TrainingJob', name: 'vgg', uid, controller: true }],
    },
    spec: { containers: [{ name: 'worker' }] },
    status: {
      containerStatuses: [
        {
          name: 'worker',
          state: {
            terminated: {
              exitCode: 0,
              message: JSON.stringify({ class: 'done', reason: 'R', rank: index, message: 'm', report: finalReport }),
            },
          },
        },
      ],
    },
  });
  const last = { ...report, step: 10, weightsDigest: 'd' };
  const ofAttempt2 = { ...source, workers: [{ ...rank0, pod: 'vgg-w0-a2' }] };

  it('reads the last report from the termination message and stops polling', () => {
    const clock = new ManualClock();
    const reader = new ReportReader({ clock, onReport: () => {} });
    reader.follow('n/vgg', ofAttempt2);
    reader.observePod('n/vgg', pod(last));
    reader.follow('n/vgg', ofAttempt2);
    assert.deepEqual(reader.latest('n/vgg'), last);
    assert.deepEqual(clock.waitingMs, []);
    assert.deepEqual(reader.success('n/vgg'), { uid: 'u', attempt: 2 });
  });

  it('keeps polling a new rank 0 after a late event of the pod that it has replaced', () => {
    const clock = new ManualClock();
    const reader = new ReportReader({ clock, onReport: () => {} });
    const earlier = { ...last, job: { uid: 'u', attempt: 1 } };
    reader.follow('n/vgg', ofAttempt2);
    reader.observePod('n/vgg', pod(earlier, { attempt: 1 }));
    reader.follow('n/vgg', ofAttempt2);
    assert.deepEqual(reader.latest('n/vgg'), earlier);
    assert.deepEqual(clock.waitingMs, [0]);
  });

  it("accepts only rank 0's report for its pod's job, and for its attempt or a later one", () => {
    const reader = new ReportReader({ clock: new ManualClock(), onReport: () => {} });
    const ignored = [pod(last, { index: 1 }), pod(last, { uid: 'other' }), pod(last, { attempt: 3 }), pod(undefined)];
    for (const ended of ignored) reader.observePod('n/vgg', ended);
    assert.equal(reader.latest('n/vgg'), undefined);
    reader.observePod('n/vgg', pod(last, { attempt: 1 }));
    reader.observePod('n/vgg', pod({ ...last, job: { uid: 'u', attempt: 1 } }, { attempt: 1 }));
    assert.deepEqual(reader.latest('n/vgg'), last, 'an older attempt is ignored');
    const again = { ...last, job: { uid: 'again', attempt: 1 } };
    reader.observePod('n/vgg', pod(again, again.job));
    assert.deepEqual(reader.latest('n/vgg'), again, 'a new job of the same name begins with attempt 1');
  });
});

describe('parseReport', () => {
  it('accepts only the expected job and attempt', () => {
    assert.deepEqual(parseReport(report, source), report);
    assert.equal(parseReport({ ...report, job: { uid: 'other', attempt: 2 } }, source), undefined);
    assert.equal(parseReport({ ...report, job: { uid: 'u', attempt: 1 } }, source), undefined);
  });

  it('rejects an out-of-range step', () => {
    assert.equal(parseReport({ ...report, step: -1 }, source), undefined);
    assert.equal(parseReport({ ...report, step: 11 }, source), undefined);
  });
});
