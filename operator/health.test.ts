import assert from 'node:assert/strict';
import type { Server } from 'node:http';
import type { AddressInfo } from 'node:net';
import { serveHealth } from './health.ts';
import { OperatorMetrics } from './metrics.ts';

describe('serveHealth', () => {
  let server: Server;
  let why = ['the caches have not synced yet'];
  const metrics = new OperatorMetrics();

  before(async () => {
    server = await serveHealth({
      host: '127.0.0.1',
      port: 0,
      readinessProblems: () => why,
      metrics: async () => ({ contentType: metrics.registry.contentType, text: await metrics.registry.metrics() }),
    });
  });

  after(() => {
    server.close();
    server.closeAllConnections();
  });

  const get = async (path: string) => {
    const response = await fetch(`http://127.0.0.1:${(server.address() as AddressInfo).port}${path}`);
    return { code: response.status, text: await response.text() };
  };

  it('is live immediately, and ready once there are no problems', async () => {
    assert.equal((await get('/healthz')).code, 200);
    assert.deepEqual(await get('/readyz'), { code: 503, text: 'the caches have not synced yet\n' });
    why = [];
    assert.equal((await get('/readyz?verbose')).code, 200);
    assert.equal((await get('/other')).code, 404);
  });

  it('exports reconcile, queue and request metrics', async () => {
    const observer = metrics.observer('trainingjob', () => {});
    observer.added();
    observer.reconciled('success', 0.02);
    observer.failed('n/vgg', new Error('x'));
    metrics.request('GET', 200);
    metrics.round('pods', 'watch');
    metrics.watchQueue('trainingjob', () => 3);
    metrics.watchLeadership(() => true);
    const { text } = await get('/metrics');
    for (const line of [
      'hayate_controller_reconcile_total{controller="trainingjob",result="success"} 1',
      'hayate_controller_reconcile_errors_total{controller="trainingjob"} 1',
      'hayate_leader 1',
      'hayate_workqueue_adds_total{name="trainingjob"} 1',
      'hayate_workqueue_depth{name="trainingjob"} 3',
      'hayate_rest_client_requests_total{method="GET",code="200"} 1',
      'hayate_reflector_rounds_total{resource="pods",kind="watch"} 1',
    ]) {
      assert.ok(text.includes(line), `${line} in:\n${text}`);
    }
  });
});
