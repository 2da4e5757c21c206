import assert from 'node:assert/strict';
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { discardingTemplate } from '@hayate/operator/trainingjob/testing/simulated-cluster.ts';
import { skipTest } from '../../../worker/engine/testing/skip.ts';
import { discover } from '../../chart/dashboards/discovery.ts';
import { dashboards } from '../../chart/dashboards/expressions.ts';
import { startDocumentedPrometheus } from '../../chart/dashboards/monitored-cluster.ts';
import { emptyPanels } from '../../chart/dashboards/panels.ts';
import { findPrometheus, prometheusMissing } from '../../chart/dashboards/prometheus.ts';
import { chart } from '../../chart/helm.ts';
import { createJob, mnistJob } from '../../e2e/local-cluster.ts';
import { client, jobUntil, killContainer, waitForSuccess } from '../kubernetes.ts';

describe('Prometheus on a real cluster', () => {
  it('has data for every panel, and no alert, after a job that lost a worker', async function () {
    const program = findPrometheus('prometheus');
    if (program === undefined) return skipTest(this, prometheusMissing);
    const directory = await mkdtemp(path.join(tmpdir(), 'hayate-monitoring-'));
    const targets = path.join(directory, 'targets.json');
    const discovery = discover(client, targets, []);
    const prometheus = await startDocumentedPrometheus(program, directory, [path.join(chart, 'alerts.yaml')], targets);
    try {
      const from = Math.floor(Date.now() / 1000);
      const training = { program: { builtin: 'mnist' }, globalBatchSize: 64, steps: 400 };
      await createJob(
        { client },
        mnistJob('watched', { workers: { replicas: 2, template: discardingTemplate }, training }),
      );
      await jobUntil('watched', ({ phase }) => phase === 'Running');
      await killContainer('watched-w1-a1');
      await waitForSuccess('watched');
      // The last scrape may be older than the end of the job.
      const ended = 'hayate_job_phase{job_name="watched", phase="Succeeded"} == 1';
      while ((await prometheus.query(ended)).length === 0) await sleep(200);
      const choice = { namespace: 'default', job: 'watched', from, to: Math.ceil(Date.now() / 1000) };
      for (const [name, dashboard] of dashboards()) {
        assert.deepEqual(await emptyPanels(prometheus, dashboard, choice), [], name);
      }
      const firing = (await prometheus.alerts()).filter(({ state }) => state === 'firing');
      assert.deepEqual(firing, []);
    } finally {
      await prometheus.close();
      await discovery.close();
      await rm(directory, { recursive: true });
    }
  });
});
