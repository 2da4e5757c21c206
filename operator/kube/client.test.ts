import assert from 'node:assert/strict';
import { once } from 'node:events';
import type { ServerResponse } from 'node:http';
import { setImmediate } from 'node:timers/promises';
import { KubeClient } from './client.ts';
import { systemClock } from './clock.ts';
import { ApiError, isAlreadyExists, isConflict, isNotFound } from './errors.ts';
import type { KubeObject } from './object.ts';
import { RateLimiter } from './rate-limiter.ts';
import { ManualClock } from './testing/manual-clock.ts';
import { sendError, TestApi } from './testing/test-api.ts';

const things = { group: '', version: 'v1', plural: 'things' };

describe('KubeClient', () => {
  let api: TestApi;
  let client: KubeClient;
  let kubeconfig: string;
  const fastClock = {
    nowMs: () => systemClock.nowMs(),
    monotonicMs: () => systemClock.monotonicMs(),
    after: (ms: number, run: () => void) => systemClock.after(ms / 100, run),
  };

  beforeEach(async () => {
    api = new TestApi();
    kubeconfig = await api.listen();
    client = new KubeClient({ kubeconfig, clock: fastClock, random: () => 0.5 });
  });

  afterEach(async () => {
    await client.close();
    await api.close();
  });

  const thing: KubeObject & { spec: object } = {
    metadata: { name: 'a', namespace: 'n' },
    spec: { 'a field nobody knows': [1, { deep: null }] },
  };

  it('keeps the path prefix of the server and every field of an object', async () => {
    const created = await client.create(things, thing);
    assert.deepEqual(created.spec, thing.spec);
    assert.deepEqual(api.requests, ['POST /api/v1/namespaces/n/things']);
  });

  it('does not send a throttled write if the lease expired while it waited', async () => {
    const clock = new ManualClock();
    const rateLimiter = new RateLimiter({ requestsPerSecond: 1, burst: 1 }, clock);
    let isLeader = true;
    client = new KubeClient({ kubeconfig, clock, random: () => 0.5, rateLimiter, mayWrite: () => isLeader });
    await client.create(things, thing);
    const throttled = client.create(things, thing);
    assert.deepEqual(clock.waitingMs, [1000]);
    isLeader = false;
    clock.advance(1000);
    await assert.rejects(throttled, { reason: 'NotLeading' });
    assert.equal(api.requests.length, 1);
  });

  it('lists without waiting for the rate limiter', async () => {
    const clock = new ManualClock();
    const rateLimiter = new RateLimiter({ requestsPerSecond: 1, burst: 1 }, clock);
    client = new KubeClient({ kubeconfig, clock, random: () => 0.5, rateLimiter });
    await client.create(things, thing);
    const listing = client.list(things, { namespace: 'n' });
    assert.deepEqual(clock.waitingMs, []);
    assert.equal((await listing).items.length, 1);
  });

  it('reuses connections after a DELETE', async () => {
    const sockets = new Set<unknown>();
    api.fault = (_request, response) => {
      sockets.add(response.socket);
      response.end('{}');
      return true;
    };
    for (let index = 0; index < 6; index++) await client.delete(things, 'n', 'a', { uid: 'u' });
    // A request may start just before the previous connection returns to the pool.
    assert.ok(sockets.size <= 2, `${sockets.size} connections`);
  });

  it('requests strict field validation', async () => {
    let fieldValidation: string | null = null;
    api.fault = ({ url }) => {
      fieldValidation = url.searchParams.get('fieldValidation');
      return false;
    };
    await client.create(things, thing);
    assert.equal(fieldValidation, 'Strict');
  });

  it('throws errors that callers can classify', async () => {
    await assert.rejects(client.get(things, 'n', 'a'), isNotFound);
    const created = await client.create(things, thing);
    await assert.rejects(client.create(things, thing), isAlreadyExists);
    const stale = { metadata: { resourceVersion: '1' }, spec: {} };
    await assert.rejects(client.mergePatch(things, 'n', 'a', stale), (e) => isConflict(e) && (e as ApiError).retryable);
    const fresh = { metadata: { resourceVersion: created.metadata.resourceVersion }, status: { x: 1 } };
    const patched = await client.patchStatus(things, 'n', 'a', fresh);
    assert.deepEqual((patched as { status?: unknown }).status, { x: 1 });
  });

  it('sends a UID precondition with a deletion', async () => {
    let body: unknown;
    api.fault = (request) => {
      if (request.method === 'DELETE') ({ body } = request);
      return false;
    };
    await client.create(things, thing);
    await client.delete(things, 'n', 'a', { uid: 'u-1', gracePeriodSeconds: 0 });
    assert.deepEqual((body as { preconditions: unknown }).preconditions, { uid: 'u-1' });
    assert.equal((body as { gracePeriodSeconds: unknown }).gracePeriodSeconds, 0);
  });

  const failing = (times: number, how: 'reset' | 503 | 429) => {
    let left = times;
    api.fault = (_request, response) => {
      if (left-- <= 0) return false;
      if (how === 'reset') response.socket?.resetAndDestroy();
      else {
        response.setHeader('retry-after', '1');
        sendError(response, how, 'Later', 'later');
      }
      return true;
    };
  };

  it('retries reads after 429, 503 and a connection reset', async () => {
    await client.create(things, thing);
    for (const how of ['reset', 503, 429] as const) {
      failing(2, how);
      assert.equal((await client.get(things, 'n', 'a')).metadata.name, 'a');
    }
  });

  it('gives up after three attempts and reports Retry-After', async () => {
    failing(9, 503);
    await assert.rejects(client.get(things, 'n', 'a'), (error: unknown) => {
      assert.ok(error instanceof ApiError);
      assert.deepEqual([error.code, error.retryAfterMs, error.retryable], [503, 1000, true]);
      return true;
    });
    assert.equal(api.requests.length, 3);
  });

  it('never retries a write that may have been applied', async () => {
    failing(1, 'reset');
    await assert.rejects(client.create(things, thing), { code: 0, reason: 'ConnectionReset' });
    failing(1, 503);
    await assert.rejects(client.mergePatch(things, 'n', 'a', {}), { code: 503 });
    assert.equal(api.requests.length, 2);
  });

  it('blocks writes but not reads while it is not the leader', async () => {
    await client.create(things, thing);
    let isLeader = false;
    const guarded = new KubeClient({ kubeconfig, clock: fastClock, random: () => 0.5, mayWrite: () => isLeader });
    await assert.rejects(guarded.mergePatch(things, 'n', 'a', {}), { reason: 'NotLeading' });
    assert.equal((await guarded.get(things, 'n', 'a')).metadata.name, 'a');
    isLeader = true;
    await guarded.mergePatch(things, 'n', 'a', {});
    assert.deepEqual(
      api.requests.map((request) => request.split(' ')[0]),
      ['POST', 'GET', 'PATCH'],
    );
    await guarded.close();
  });

  it('aborts a write in flight when writes are stopped, and sends only reads afterwards', async () => {
    await client.create(things, thing);
    const arrived = Promise.withResolvers<ServerResponse>();
    api.fault = ({ method }, response) => {
      if (method === 'PATCH') arrived.resolve(response);
      return method === 'PATCH';
    };
    const inFlight = client.mergePatch(things, 'n', 'a', {});
    const disconnected = once(await arrived.promise, 'close');
    client.stopWrites();
    await assert.rejects(inFlight, { reason: 'NotLeading' });
    await disconnected;
    await assert.rejects(client.delete(things, 'n', 'a', { uid: 'u' }), { reason: 'NotLeading' });
    await client.get(things, 'n', 'a');
    assert.deepEqual(
      api.requests.map((request) => request.split(' ')[0]),
      ['POST', 'PATCH', 'GET'],
    );
  });

  it('ends the wait for a retry when writes are stopped', async () => {
    const clock = new ManualClock();
    client = new KubeClient({ kubeconfig, clock, random: () => 0.5 });
    failing(1, 429);
    const deletion = client.delete(things, 'n', 'a', { uid: 'u' });
    while (clock.waitingMs.length === 0) await setImmediate();
    client.stopWrites();
    await assert.rejects(deletion, { reason: 'NotLeading' });
    assert.equal(api.requests.length, 1);
  });

  it('reports an unreachable server', async () => {
    await api.close();
    await assert.rejects(client.get(things, 'n', 'a'), /is the API server up\?/);
  });

  it('rejects a kubeconfig without a cluster and suggests a fix', () => {
    const empty = 'apiVersion: v1\nkind: Config\nclusters: []\ncontexts: []\nusers: []\n';
    assert.throws(
      () => new KubeClient({ kubeconfig: empty, clock: fastClock, random: () => 0 }),
      /set current-context/,
    );
  });
});
