import assert from 'node:assert/strict';
import { text } from 'node:stream/consumers';
import { DataServer } from '../../data/testing/data-server.ts';
import { withMathRandom } from '../../engine/seeded-random.ts';
import { failureOf } from '../../program/classify.ts';
import { HttpFile, type RetryPolicy } from './http-file.ts';

describe('HttpFile', () => {
  let server: DataServer;
  beforeEach(async () => {
    server = await DataServer.start();
    server.write('a', '0123456789');
  });
  afterEach(() => server.close());
  const open = (name: string, retry: Partial<RetryPolicy> = {}) =>
    new HttpFile(new URL(server.url(name)), {
      headers: { authorization: 'token' },
      warn: () => {},
      retry: { attempts: 4, backoffMs: 1, timeoutMs: 60_000, random: () => 0, ...retry },
    });

  it('retries errors and continues after the last byte received', async () => {
    server.faults.push(
      (response) => response.writeHead(503).end(),
      (response) => response.writeHead(429).end(),
      (response, body) => response.end(body.subarray(0, 2)),
      (response) => response.destroy(),
      (response, body) => response.write(body.subarray(0, 2), () => response.destroy()),
    );
    assert.equal(await text(open('a').stream(1, 9)), '12345678');
    assert.equal(server.requests[3]?.headers.range, 'bytes=3-8');
    assert.ok(server.requests.every(({ headers }) => headers.authorization === 'token'));
  });

  it('waits as long as a RateLimit header says', async () => {
    server.faults.push((response) => response.writeHead(429, { ratelimit: '"resolvers";r=0;t=1' }).end());
    const startedMs = performance.now();
    assert.equal(await open('a').size(), 10);
    assert.ok(performance.now() - startedMs >= 950);
  });

  it('times out stalled headers and stalled bodies', async () => {
    server.faults.push(
      () => {},
      (response, body) => response.write(body.subarray(0, 2)),
    );
    assert.equal(await text(open('a', { timeoutMs: 150, attempts: 20 }).stream()), '0123456789');
  });

  it('backs off, then fails with a restartable error that omits the query', async () => {
    for (let at = 0; at < 4; at++) server.faults.push((response) => response.writeHead(500).end());
    const startedMs = performance.now();
    const failure = failureOf(
      await open('a?secret', { backoffMs: 20 })
        .size()
        .catch((error: unknown) => error),
      0,
    );
    assert.ok(performance.now() - startedMs >= 100);
    assert.match(failure.message, /\/a \(byte 0\) in 4 attempts: .*HTTP 500/);
    assert.deepEqual([failure.class, failure.reason], ['dataUnavailable', 'ServiceUnavailable']);
  });

  it('leaves the seeded Math.random of a model function alone when it retries', async () => {
    server.faults.push((response) => response.writeHead(503).end());
    const file = new HttpFile(new URL(server.url('a')), { warn() {} });
    const read = await withMathRandom(1, 'data', () => file.size());
    assert.deepEqual(read, { value: 10, isRandom: false });
  });

  it('does not retry a missing file', async () => {
    await assert.rejects(open('b').size(), /HTTP 404/);
    assert.equal(server.requests.length, 1);
  });

  it('reads from a server that ignores ranges', async () => {
    server.faults.push((response) => {
      response.removeHeader('content-range');
      response.writeHead(200).end('0123456789');
    });
    assert.equal(await text(open('a').stream(4, 6)), '45');
  });

  it('detects empty and changed files', async () => {
    const file = open('a');
    assert.equal(await file.size(), 10);
    server.write('a', '');
    assert.equal(await open('a').size(), 0);
    await assert.rejects(text(file.stream()), /changed/);
  });
});
