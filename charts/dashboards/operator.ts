import type { DashboardBuilder } from '@grafana/grafana-foundation-sdk/dashboard';
import { emptyDashboard, queryVariable } from './dashboard.ts';
import { statPanel, timeSeriesPanel } from './panels.ts';

const selector = 'namespace=~"$namespace"';
const rate = (metric: string, labels = '') =>
  `rate(${metric}{${[selector, labels].filter((part) => part !== '').join(', ')}}[$__rate_interval])`;

export function operator(): DashboardBuilder {
  const dashboard = emptyDashboard(
    'operator',
    'Hayate / Operator',
    'Health of the operator. While it is down, running jobs continue, but new jobs and restarts are blocked.',
  ).withVariable(queryVariable('namespace', 'Operator namespace', 'label_values(hayate_leader, namespace)', true));
  return [...health(), ...reconciles(), ...api()].reduce((all, panel) => all.withPanel(panel), dashboard);
}

function health() {
  return [
    statPanel({
      title: 'Leader',
      description:
        'One operator replica is the leader and reconciles jobs. Without a leader, no job is started or restarted: check the operator logs.',
      queries: { leaders: `sum(hayate_leader{${selector}})` },
      mappings: { '0': { text: 'no leader', color: 'red' }, '1': { text: 'one leader', color: 'green' } },
      width: 6,
    }),
    statPanel({
      title: 'Failed reconciles',
      description:
        'Fraction of reconciles that fail and are retried. Occasional failures, such as write conflicts, are normal. If most fail, check the operator logs for the job and the reason.',
      queries: {
        failed: `sum(${rate('hayate_controller_reconcile_errors_total')}) / (sum(${rate('hayate_controller_reconcile_total')}) > 0) or vector(0)`,
      },
      unit: 'percentunit',
      decimals: 0,
      warnAt: [0.05, 0.5],
      width: 6,
    }),
    statPanel({
      title: 'Work queue depth',
      description: 'Should be close to 0. If it stays above 10, the API server or the operator is too slow.',
      queries: { waiting: `sum(hayate_workqueue_depth{${selector}})` },
      warnAt: [10, 100],
      width: 6,
    }),
    statPanel({
      title: 'Memory',
      description:
        'Resident memory of the largest replica. It grows with the number of jobs and pods; compare it with the memory limit.',
      queries: { memory: `max(process_resident_memory_bytes{${selector}} and on (instance) hayate_leader)` },
      unit: 'bytes',
      width: 6,
    }),
  ];
}

function reconciles() {
  return [
    timeSeriesPanel({
      title: 'Reconciles by result',
      description:
        'Reconciles per second. `requeue_after` means that the job is reconciled again later, for example during a backoff. `error` should be rare.',
      queries: { '{{result}}': `sum by (result) (${rate('hayate_controller_reconcile_total')})` },
      colors: { success: 'green', requeue_after: 'blue', error: 'red' },
      unit: 'ops',
      stacked: true,
      width: 12,
    }),
    timeSeriesPanel({
      title: 'Reconcile time',
      description:
        'Median and 99th percentile of the reconcile duration. Below one second is healthy. Most of the time is spent in API requests.',
      queries: Object.fromEntries(
        [
          ['p50', 0.5],
          ['p99', 0.99],
        ].map(([name, share]) => [
          name,
          `histogram_quantile(${share}, sum by (le) (${rate('hayate_controller_reconcile_time_seconds_bucket')}))`,
        ]),
      ),
      unit: 's',
      width: 12,
    }),
    timeSeriesPanel({
      title: 'Work queue',
      description:
        'Depth of the work queue and its add and retry rates. If the depth grows for minutes, the operator cannot keep up.',
      queries: {
        waiting: `sum(hayate_workqueue_depth{${selector}})`,
        'adds per second': `sum(${rate('hayate_workqueue_adds_total')})`,
        'retries per second': `sum(${rate('hayate_workqueue_retries_total')})`,
      },
      width: 12,
    }),
  ];
}

function api() {
  return [
    timeSeriesPanel({
      title: 'API writes',
      description:
        'Requests per second. POST creates pods, PATCH updates job status, DELETE removes pods. A high PATCH rate on an idle cluster is a bug in Hayate; please report it.',
      queries: { '{{method}}': `sum by (method) (${rate('hayate_rest_client_requests_total', 'method!="GET"')})` },
      unit: 'reqps',
      stacked: true,
      width: 12,
    }),
    timeSeriesPanel({
      title: 'API responses',
      description:
        'Responses per second by HTTP status. 2xx: success. 403: missing RBAC permission; run `helm upgrade`. 409: harmless write conflict. 429: throttled. 0: no response.',
      queries: { '{{code}}': `sum by (code) (${rate('hayate_rest_client_requests_total')})` },
      unit: 'reqps',
      width: 12,
    }),
    timeSeriesPanel({
      title: 'Lists and watches',
      description:
        'Requests in the last hour. The operator lists objects once and then watches them, renewing each watch every few minutes. Frequent relists put load on the API server: check its logs.',
      queries: { '{{kind}}': `sum by (kind) (increase(hayate_reflector_rounds_total{${selector}}[1h]))` },
      width: 12,
    }),
  ];
}
