import assert from 'node:assert/strict';
import { cpSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { labelsOf } from '@hayate/operator/trainingjob/desired/labels.ts';
import { chart, describeChart, findObject, type Rendered, render } from './helm.ts';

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
