import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, type IncomingMessage, type Server, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { type MlflowOptions, MlflowRun } from './mlflow.ts';

interface Call {
  method: string;
  authorization: string | undefined;
  body: { metrics?: { key: string; step: number }[]; params?: object[]; status?: string };
}

// test/e2e/mlflow.test.ts checks the protocol with the real server. This file covers the faults of a server.
describe('MlflowRun', function () {
  this.timeout(60_000);
  let server: Server;
  let uri: string;
  let calls: Call[];
  let problems: (string | undefined)[];
  let fault: 'hangs' | 'resets' | 'checks hosts' | number | undefined;

  beforeEach(async () => {
    calls = [];
    problems = [];
    fault = undefined;
    const answer = async (request: IncomingMessage, response: ServerResponse) => {
      const { authorization } = request.headers;
      const body = JSON.parse((await text(request)) || '{}');
      if (fault === 'resets') request.socket.destroy();
      if (fault === 'checks hosts')
        response.writeHead(403).end('Invalid Host header - possible DNS rebinding attack detected');
      const message = `no access for ${authorization}`;
      if (typeof fault === 'number') response.writeHead(fault).end(JSON.stringify({ error_code: 'NO', message }));
      if (fault !== undefined) return;
      calls.push({ method: request.url!.replace('/prefix/api/2.0/mlflow/', ''), authorization, body });
      response.end(JSON.stringify({ run: { info: { run_id: 'r1', experiment_id: '0' } } }));
    };
    server = createServer((request, response) => void answer(request, response));
    await once(server.listen(0, '127.0.0.1'), 'listening');
    uri = `http://127.0.0.1:${(server.address() as AddressInfo).port}/prefix`;
  });
  afterEach(() => server.close().closeAllConnections());

  function open(env: MlflowOptions['env'] = {}, parameters = {}, requestMs = 30_000) {
    const urls: string[] = [];
    const run = new MlflowRun({
      config: { job: { name: 'job', namespace: 'team' }, training: { steps: 3, parameters } } as never,
      firstJobUid: 'uid',
      env: { MLFLOW_TRACKING_URI: uri, ...env },
      now: () => new Date(0),
      onOpened: (url) => urls.push(url),
      onProblem: (message) => problems.push(message),
      times: { intervalMs: 1, retryMs: 1, requestMs },
    });
    const step = (at: number) => run.report({ kind: 'step', step: at, timeMs: at, metrics: { learningRate: 1 } });
    return { run, step, urls };
  }

  it('logs parameters and a link without credentials', async () => {
    const parameters = { lora: { rank: 8 }, data: ['https://me:PLANTED@host/a?sig=PLANTED'], apiKey: 'PLANTED-KEY' };
    const { run, urls } = open({ MLFLOW_TRACKING_URI: `${uri.replace('//', '//me:PLANTED@')}/` }, parameters);
    await run.end('FINISHED', 30_000);
    assert.deepEqual(urls, [`${uri}/#/experiments/0/runs/r1`]);
    assert.deepEqual(
      calls.flatMap(({ body }) => body.params ?? []),
      [
        { key: 'steps', value: '3' },
        { key: 'parameters.lora.rank', value: '8' },
        { key: 'parameters.data.0', value: 'https://***@host/a?***' },
        { key: 'parameters.apiKey', value: '***' },
      ],
    );
    assert.equal(calls[0]!.authorization, `Basic ${btoa('me:PLANTED')}`);
  });

  for (const [kind, message] of [
    ['resets', /socket hang up|ECONNRESET/],
    [401, /status 401 \(check MLFLOW_TRACKING_TOKEN/],
    ['checks hosts', /status 403 \(start the server with --allowed-hosts 127\.0\.0\.1:\d+\)/],
    [503, /status 503 \(no access for Bearer \*\*\*\)/],
  ] as const)
    it(`warns once if the server fails with ${kind}, and then sends every step and withdraws the warning`, async () => {
      const { run, step } = open({ MLFLOW_TRACKING_TOKEN: 'PLANTED-TOKEN' });
      while (calls.length < 4) await sleep(1);
      fault = kind;
      for (let at = 0; at < 1500; at++) step(at);
      while (problems.length === 0) await sleep(1);
      await sleep(20);
      fault = undefined;
      await run.end('KILLED', 30_000);
      assert.deepEqual(problems.slice(1), [undefined]);
      assert.match(problems[0]!, message);
      assert.doesNotMatch(problems[0]!, /PLANTED/);
      const metrics = calls.flatMap(({ body }) => body.metrics ?? []);
      assert.deepEqual(
        metrics.map(({ key, step: at }) => `${key} ${at}`),
        Array.from({ length: 1500 }, (_, at) => `learning_rate ${at}`),
      );
      assert.deepEqual([calls.at(-1)!.body.status, calls.at(-1)!.authorization], ['KILLED', 'Bearer PLANTED-TOKEN']);
    });

  it('keeps a warning after an outage that was too long to keep every step', async () => {
    fault = 503;
    const { run, step } = open();
    while (problems.length === 0) await sleep(1);
    for (let at = 0; at < 200_007; at++) step(at);
    fault = undefined;
    await run.end('FINISHED', 50_000);
    assert.match(problems.at(-1)!, /works again, but lacks the metrics of 7 steps/);
  });

  it('warns of a server that does not answer, during training or at its end', async () => {
    fault = 'hangs';
    const impatient = open({}, {}, 10).run;
    while (problems.length === 0) await sleep(1);
    await impatient.end('FINISHED', 3_600_000);
    await open({}, {}, 3_600_000).run.end('FINISHED', 10);
    assert.equal(problems.filter((problem) => problem?.includes('did not answer in time')).length, 2);
  });

  it('warns of a URI that names no server', async () => {
    await open({ MLFLOW_TRACKING_URI: 'sqlite:///mlflow.db' }).run.end('FINISHED', 30_000);
    assert.match(problems.join(), /must be the http:\/\/ or https:\/\/ URL/);
  });
});
