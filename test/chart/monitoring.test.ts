import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { labelsOf } from '@hayate/operator/trainingjob/desired/labels.ts';
import { parse } from 'yaml';
import { skipTest } from '../../worker/engine/testing/skip.ts';
import { findPrometheus, prometheusMissing } from './dashboards/prometheus.ts';
import { chart, describeChart, findObject, type Rendered, render } from './helm.ts';

interface Alerts {
  groups: { rules: { alert: string; expr: string }[] }[];
}

describeChart('chart monitoring', () => {
  const kinds = ['PodMonitor', 'PrometheusRule', 'ServiceMonitor'];
  const kindsOf = (objects: Rendered[]) =>
    objects
      .map(({ kind }) => kind)
      .filter((kind) => kinds.includes(kind))
      .sort();
  const known = kinds.flatMap((kind) => ['--api-versions', `monitoring.coreos.com/v1/${kind}`]);

  it('is created if its CRDs exist, unless monitoring.create overrides it', () => {
    assert.deepEqual(kindsOf(render()), []);
    assert.deepEqual(kindsOf(render({}, known)), kinds);
    assert.deepEqual(kindsOf(render({ 'monitoring.create': 'never' }, known)), []);
    assert.deepEqual(kindsOf(render({ 'monitoring.create': 'always' })), kinds);
  });

  it('carries the labels by which Prometheus selects it', () => {
    const objects = render({ 'monitoring.create': 'always', 'monitoring.labels': { release: 'prometheus' } });
    for (const object of objects.filter(({ kind }) => kinds.includes(kind))) {
      assert.equal(object.metadata.labels['release'], 'prometheus');
    }
  });

  it('gives each alert an absolute link to its runbook, or else the text', () => {
    const annotationsWith = (values: object) => {
      const { spec } = findObject('PrometheusRule', 'hayate', render({ 'monitoring.create': 'always', ...values }));
      const { groups } = spec as { groups: { rules: { alert: string; annotations: Record<string, string> }[] }[] };
      return groups[0]!.rules;
    };
    for (const { alert, annotations } of annotationsWith({ 'monitoring.runbookUrl': 'https://docs.test/runbook' }))
      assert.equal(annotations['runbook_url'], `https://docs.test/runbook#${alert.toLowerCase()}`);
    for (const { annotations } of annotationsWith({})) {
      assert.match(annotations['runbook']!, /Meaning[^]*Mitigation/);
      assert.equal(annotations['runbook_url'], undefined);
    }
  });

  const alertsOf = (namespace: string) => {
    const objects = render({ 'monitoring.create': 'always', scope: 'namespace' }, ['--namespace', namespace]);
    return findObject('PrometheusRule', 'hayate', objects)['spec'] as Alerts;
  };

  it('fires HayateNoLeader only for the namespace whose operator is gone or has no leader', function () {
    const promtool = findPrometheus('promtool') ?? skipTest(this, prometheusMissing);
    const leaderSeries = { leading: '1x30', gone: '1x4 stale', standby: '0x30' };
    const namespaces = Object.keys(leaderSeries);
    const test = {
      interval: '1m',
      input_series: Object.entries(leaderSeries).map(([namespace, values]) => ({
        series: `hayate_leader{namespace="${namespace}"}`,
        values,
      })),
    };
    const directory = mkdtempSync(path.join(tmpdir(), 'hayate-alerts-'));
    try {
      // Each release is evaluated alone, because the same alert from two releases would look like one alert.
      for (const namespace of namespaces) {
        const labels = `{alertname="HayateNoLeader",namespace="${namespace}"}`;
        const firing = {
          expr: 'count by (alertname, namespace) (ALERTS{alertstate="firing"})',
          eval_time: '30m',
          exp_samples: namespace === 'leading' ? [] : [{ labels, value: 1 }],
        };
        const suite = { rule_files: ['rules.json'], tests: [{ ...test, promql_expr_test: [firing] }] };
        writeFileSync(path.join(directory, 'rules.json'), JSON.stringify(alertsOf(namespace)));
        writeFileSync(path.join(directory, 'test.json'), JSON.stringify(suite));
        const run = spawnSync(promtool, ['test', 'rules', 'test.json'], { cwd: directory, encoding: 'utf8' });
        assert.equal(run.status, 0, `${namespace}: ${run.stdout}${run.stderr}`);
      }
    } finally {
      rmSync(directory, { recursive: true });
    }
  });

  it('takes the expressions of the other alerts from alerts.yaml as they are', () => {
    const expressionsOf = ({ groups }: Alerts) =>
      groups.flatMap(({ rules }) => rules.filter(({ alert }) => alert !== 'HayateNoLeader').map(({ expr }) => expr));
    const plain = parse(readFileSync(path.join(chart, 'alerts.yaml'), 'utf8')) as Alerts;
    assert.deepEqual(expressionsOf(alertsOf('here')), expressionsOf(plain));
  });

  it('finds the workers of all jobs', () => {
    const monitor = findObject('PodMonitor', 'hayate-workers', render({ 'monitoring.create': 'always' }));
    const { selector } = monitor['spec'] as { selector: { matchLabels: Record<string, string> } };
    assert.partialDeepStrictEqual(labelsOf({ name: 'mnist' }, 'worker'), selector.matchLabels);
  });

  it('preserves Grafana and Prometheus template braces', () => {
    const copy = mkdtempSync(path.join(tmpdir(), 'hayate-chart-'));
    try {
      cpSync(chart, copy, { recursive: true });
      mkdirSync(path.join(copy, 'dashboards'), { recursive: true });
      const dashboard = '{ "legendFormat": "{{namespace}}" }';
      writeFileSync(path.join(copy, 'dashboards/test.json'), dashboard);
      const annotations = { summary: '{{ $labels.job_name }} stands still' };
      writeFileSync(path.join(copy, 'alerts.yaml'), JSON.stringify({ groups: [{ annotations }] }));
      const objects = render({ 'monitoring.create': 'always', 'dashboards.namespace': 'grafana' }, [], copy);
      const map = findObject('ConfigMap', 'hayate-dashboard-test', objects);
      assert.deepEqual(map['data'], { 'hayate-test.json': dashboard });
      assert.equal(map.metadata.namespace, 'grafana');
      assert.equal(map.metadata.labels['grafana_dashboard'], '1');
      assert.deepEqual(findObject('PrometheusRule', 'hayate', objects)['spec'], { groups: [{ annotations }] });
    } finally {
      rmSync(copy, { recursive: true });
    }
  });
});
