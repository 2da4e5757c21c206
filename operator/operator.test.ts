import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import type { ServerResponse } from 'node:http';
import path from 'node:path';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { pino } from 'pino';
import { TestApi } from './kube/testing/test-api.ts';
import { startOperator } from './main.ts';

const jobPath = '/apis/hayate.dev/v1alpha1/namespaces/n/trainingjobs/vgg';

describe('startOperator', () => {
  let api: TestApi;
  let operator: { close(): Promise<void> } | undefined;

  beforeEach(() => {
    api = new TestApi();
  });

  afterEach(async () => {
    await operator?.close();
    await api.close();
  });

  const status = () => api.find(jobPath)[0]?.status as TrainingJobStatus | undefined;
  const pods = () => api.find('/pods/').map((pod) => pod.metadata.name);
  const until = async (what: string, holds: () => boolean) => {
    const deadline = performance.now() + 25_000;
    while (!holds()) {
      if (performance.now() > deadline) assert.fail(`timed out waiting for ${what}; ${JSON.stringify(status())}`);
      await new Promise((resolve) => setTimeout(resolve, 5));
    }
  };
  const mark = (name: string, containerStatus: object) => {
    const path = `/api/v1/namespaces/n/pods/${name}`;
    const pod = api.find(path)[0]!;
    api.put(path, {
      ...pod,
      status: { podIP: '127.77.0.1', containerStatuses: [{ name: 'worker', ...containerStatus }] },
    });
  };

  const start = async (log = pino({ level: 'silent' }), beforeJob?: () => Promise<void>) => {
    const kubeconfig = await api.listen();
    operator = await startOperator({ kubeconfig, workerImage: 'w:1', log });
    await beforeJob?.();
    api.put(jobPath, {
      apiVersion: 'hayate.dev/v1alpha1',
      kind: 'TrainingJob',
      metadata: {},
      spec: {
        workers: { replicas: 2 },
        training: { program: { builtin: 'mnist' }, globalBatchSize: 4, steps: 3 },
        checkpoint: { volumeClaimName: 'checkpoints' },
      },
    } as Parameters<TestApi['put']>[1]);
    await until('two pods', () => pods().length === 2);
  };

  it('takes a new job through Running to Succeeded', async () => {
    await start();
    assert.deepEqual(pods(), ['vgg-w0-a1', 'vgg-w1-a1']);
    assert.equal(api.find('/services/').length, 1);
    await until('the starting phase', () => status()?.phase === 'Starting' && status()?.workers?.created === 2);
    for (const name of pods()) mark(name, { ready: true, state: { running: {} } });
    await until('the running phase', () => status()?.phase === 'Running');
    assert.equal(status()?.workers?.summary, '2/2');
    for (const name of pods()) mark(name, { ready: false, state: { terminated: { exitCode: 0 } } });
    await until('success', () => status()?.phase === 'Succeeded');
    const events = () => api.find('/events/').map((event) => (event as { reason?: string }).reason);
    await until('its event', () => events().length === 3);
    assert.deepEqual(events(), ['Started', 'Running', 'Succeeded']);
  });

  it('lists the objects that tenants can write in small pages', async () => {
    const limits = new Map<string, string | null>();
    api.fault = ({ method, url }) => {
      // A reconcile may also get a single object, whose name has the job's name in it.
      const name = url.pathname.split('/').at(-1)!;
      if (method === 'GET' && !name.startsWith('vgg')) limits.set(name, url.searchParams.get('limit'));
      return false;
    };
    await start();
    assert.deepEqual(Object.fromEntries(limits), {
      trainingjobs: '16',
      pods: '16',
      services: '4',
      networkpolicies: '4',
    });
  });

  it('creates the pods of one namespace while eight reconciles of another wait for the API server', async () => {
    const unanswered: ServerResponse[] = [];
    api.fault = ({ method, url }, response) => {
      if (method !== 'POST' || !url.pathname.endsWith('/namespaces/troubled/pods')) return false;
      unanswered.push(response);
      return true;
    };
    const spec = {
      workers: { replicas: 1 },
      training: { program: { builtin: 'mnist' }, globalBatchSize: 4, steps: 3 },
    };
    for (let index = 0; index < 40; index++) {
      const job = { apiVersion: 'hayate.dev/v1alpha1', kind: 'TrainingJob', metadata: {}, spec };
      api.put(`/apis/hayate.dev/v1alpha1/namespaces/troubled/trainingjobs/waiting-${index}`, job);
    }
    try {
      await start(undefined, () => until('eight blocked reconciles', () => unanswered.length >= 8));
      assert.equal(unanswered.length, 8);
    } finally {
      api.fault = undefined;
      for (const response of unanswered) response.writeHead(500).end();
    }
  });

  it('clears a watch problem once the API server responds again', async () => {
    api.fault = ({ url }, response) => {
      if (!url.pathname.endsWith('/services') || !url.searchParams.has('watch')) return false;
      api.fault = undefined;
      response.writeHead(403).end();
      return true;
    };
    const resolved = Promise.withResolvers<string>();
    await start(pino({}, { write: (line) => line.includes('resolved: ') && resolved.resolve(line) }));
    assert.match(await resolved.promise, /"source":"watching services"/);
  });

  it('records the final progress of a pod that is deleted right after it exits', async () => {
    await start();
    for (const name of pods()) mark(name, { ready: true, state: { running: {} } });
    await until('the running phase', () => status()?.phase === 'Running');
    const job = api.find(jobPath)[0]!;
    const checkpoint = { step: 2, time: '2026-01-01T00:00:00Z' };
    const report = { job: { uid: job.metadata.uid, attempt: 1 }, step: 2, totalSteps: 3, engine: 'wasm', checkpoint };
    const message = JSON.stringify({ class: 'terminated', reason: 'Terminated', rank: 0, message: 'm', report });
    mark('vgg-w0-a1', { ready: false, state: { terminated: { exitCode: 143, message } } });
    api.remove('/api/v1/namespaces/n/pods/vgg-w0-a1');
    await until('its last step', () => status()?.progress?.step === 2 && status()?.checkpoint?.step === 2);
  });
});

describe('node operator/main.ts', () => {
  it('reports all invalid flags at once and exits with status 2', () => {
    const main = path.join(import.meta.dirname, 'main.ts');
    const run = spawnSync(process.execPath, [main, '--metrics-port', '1e9', '--log-level', 'loud'], {
      encoding: 'utf8',
      env: {},
    });
    assert.equal(run.status, 2);
    for (const word of ['--worker-image', '--kubeconfig', '--metrics-port 1e9', '--log-level loud']) {
      assert.ok(run.stderr.includes(word), `${word} in: ${run.stderr}`);
    }
  });
});
