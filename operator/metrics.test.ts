import assert from 'node:assert/strict';
import { OperatorMetrics } from './metrics.ts';

describe('the operator’s metrics', () => {
  it('start every counter at 0, so that its first increase is visible', async () => {
    const metrics = new OperatorMetrics();
    metrics.observer('trainingjob', () => {});
    const text = await metrics.registry.metrics();
    for (const series of [
      'hayate_controller_reconcile_total{controller="trainingjob",result="error"}',
      'hayate_controller_reconcile_errors_total{controller="trainingjob"}',
      'hayate_workqueue_adds_total{name="trainingjob"}',
      'hayate_workqueue_retries_total{name="trainingjob"}',
    ]) {
      assert.ok(text.includes(`${series} 0\n`), series);
    }
  });
});
