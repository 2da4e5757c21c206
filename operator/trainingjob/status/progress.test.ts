import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, type Server } from 'node:http';
import { type AddressInfo } from 'node:net';
import { type WorkerReport } from '@hayate/crds/worker-config.ts';
import type { Pod } from '../../kube/core.ts';
import { ManualClock } from '../../kube/testing/manual-clock.ts';
import { believe, ReportReader } from './progress.ts';

const report: WorkerReport = { job: { uid: 'u', attempt: 2 }, step: 5, totalSteps: 10, engine: 'wasm' };
const source = { uid: 'u', attempt: 2, address: '127.0.0.1', port: 0 };

describe('ReportReader', () => {
  let server: Server | undefined;
  let reader: ReportReader | undefined;

  afterEach(async () => {
    reader?.close();
    server?.closeAllConnections();
    await new Promise<void>((resolve) => (server === undefined ? resolve() : server.close(() => resolve())));
    server = undefined;
  });

  const serve = async (body: string) => {
    let requests = 0;
    server = createServer((request, response) => {
      requests += 1;
      response.end(request.url === '/status' ? body : '');
    });
    server.listen(0, source.address);
    await once(server, 'listening');
    source.port = (server.address() as AddressInfo).port;
    return () => requests;
  };

  const ask = async (clock: ManualClock, reports: string[]) => {
    reader = new ReportReader({ clock, onReport: (key) => reports.push(key) });
    reader.follow('n/vgg', source);
    clock.advance(0);
    // The next question is timed once the answer is in.
    const deadline = performance.now() + 4000;
    while (clock.waitingMs.length === 0) {
      assert.ok(performance.now() < deadline, 'no answer was taken');
      await new Promise((resolve) => setTimeout(resolve, 2));
    }
  };

  it('asks every 5 s and keeps the newest report after the worker is gone', async () => {
    const requests = await serve(JSON.stringify(report));
    const clock = new ManualClock();
    const reports: string[] = [];
    await ask(clock, reports);
    assert.deepEqual(reports, ['n/vgg']);
    assert.deepEqual(clock.waitingMs, [5000]);
    reader?.follow('n/vgg', source);
    assert.deepEqual(clock.waitingMs, [5000], 'the same source is not asked anew');
    reader?.follow('n/vgg', undefined);
    assert.deepEqual(clock.waitingMs, []);
    assert.deepEqual(reader?.newest('n/vgg'), report);
    reader?.forget('n/vgg');
    assert.equal(reader?.newest('n/vgg'), undefined);
    assert.equal(requests(), 1);
  });

  it('takes nothing from a worker that sends garbage or far too much', async () => {
    for (const body of ['<html>', '{}', `"${'x'.repeat(100_000)}"`]) {
      await serve(body);
      const reports: string[] = [];
      await ask(new ManualClock(), reports);
      assert.deepEqual(reports, []);
      reader?.close();
      server?.closeAllConnections();
      await new Promise((resolve) => server?.close(resolve));
      server = undefined;
    }
  });

  it('goes on asking when nobody answers yet', async () => {
    const clock = new ManualClock();
    await ask(clock, []);
    assert.deepEqual(clock.waitingMs, [5000]);
  });
});

describe('ReportReader, when a pod has ended', () => {
  const pod = (said: unknown, { uid = 'u', attempt = 2, index = 0 } = {}): Pod => ({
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
              message: JSON.stringify({ class: 'done', reason: 'R', rank: index, message: 'm', report: said }),
            },
          },
        },
      ],
    },
  });
  const last = { ...report, step: 10, weightsDigest: 'd' };

  it('takes the last report from its termination message, and asks nobody any more', () => {
    const clock = new ManualClock();
    const reader = new ReportReader({ clock, onReport: () => {} });
    reader.follow('n/vgg', source);
    reader.hear('n/vgg', pod(last));
    reader.follow('n/vgg', source);
    assert.deepEqual(reader.newest('n/vgg'), last);
    assert.deepEqual(clock.waitingMs, []);
  });

  it('believes rank 0 alone, and only of the job and attempt that its pod belongs to', () => {
    const reader = new ReportReader({ clock: new ManualClock(), onReport: () => {} });
    const nobody = [pod(last, { index: 1 }), pod(last, { uid: 'other' }), pod(last, { attempt: 1 }), pod(undefined)];
    for (const ended of nobody) reader.hear('n/vgg', ended);
    assert.equal(reader.newest('n/vgg'), undefined);
    reader.hear('n/vgg', pod(last));
    reader.hear('n/vgg', pod({ ...last, job: { uid: 'u', attempt: 1 } }, { attempt: 1 }));
    assert.deepEqual(reader.newest('n/vgg'), last, 'an older attempt says nothing new');
    const again = { ...last, job: { uid: 'again', attempt: 1 } };
    reader.hear('n/vgg', pod(again, again.job));
    assert.deepEqual(reader.newest('n/vgg'), again, 'a new job of the same name begins with attempt 1');
  });
});

describe('believe', () => {
  it('takes a report of the job and the attempt that was asked for, and no other', () => {
    assert.deepEqual(believe(report, source), report);
    assert.equal(believe({ ...report, job: { uid: 'other', attempt: 2 } }, source), undefined);
    assert.equal(believe({ ...report, job: { uid: 'u', attempt: 1 } }, source), undefined);
  });

  it('takes no step outside the training', () => {
    assert.equal(believe({ ...report, step: -1 }, source), undefined);
    assert.equal(believe({ ...report, step: 11 }, source), undefined);
  });
});
