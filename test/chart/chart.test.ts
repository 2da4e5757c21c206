import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import path from 'node:path';
import { trainingJobCrd } from '@hayate/crds/schema/crd.ts';
import { invalidSamples } from '@hayate/crds/testing/corpus.ts';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { readFlags } from '@hayate/operator/flags.ts';
import { parse } from 'yaml';
import { describeChart, findObject, helm, type Rendered, render, set } from './helm.ts';

const root = path.resolve(import.meta.dirname, '../..');
const names = (objects: readonly Rendered[]) => objects.map(({ kind, metadata }) => `${kind} ${metadata.name}`).sort();

/** The container of the operator's Deployment. */
function operatorOf(objects: readonly Rendered[]): { image: string; args: string[] } {
  const { template } = findObject('Deployment', 'hayate-operator', objects)['spec'] as {
    template: { spec: { containers: { image: string; args: string[] }[] } };
  };
  return template.spec.containers[0]!;
}

describeChart('the chart', () => {
  it('passes helm lint', () => {
    const { ok, text } = helm(['lint', '--strict'], set({ 'images.registry': 'registry.test/ml' }));
    assert.ok(ok, text);
  });

  it('uses the project version for the chart and the images', () => {
    const { version } = JSON.parse(readFileSync(path.join(root, 'package.json'), 'utf8')) as { version: string };
    const chart = parse(readFileSync(path.join(root, 'charts/hayate/Chart.yaml'), 'utf8')) as Record<string, string>;
    assert.deepEqual([chart['version'], chart['appVersion']], [version, version]);
    const { image, args } = operatorOf(render());
    assert.equal(image, `registry.test/ml/hayate-operator:${version}`);
    assert.ok(args.includes(`--worker-image=registry.test/ml/hayate-worker:${version}`));
    assert.ok(args.includes(`--gpu-worker-image=registry.test/ml/hayate-worker-gpu:${version}`));
  });

  it('installs the current CRD and keeps it on uninstall', () => {
    const definition = findObject('CustomResourceDefinition', 'trainingjobs.hayate.dev', render());
    assert.deepEqual(definition['spec'], trainingJobCrd().spec);
    assert.deepEqual(definition.metadata.annotations, { 'helm.sh/resource-policy': 'keep' });
    const [deleted, none] = [render({ 'crds.keep': false }), render({ 'crds.enabled': false })];
    assert.equal(
      findObject('CustomResourceDefinition', 'trainingjobs.hayate.dev', deleted).metadata.annotations,
      undefined,
    );
    assert.ok(!names(none).includes('CustomResourceDefinition trainingjobs.hayate.dev'));
  });

  it('leaves only the CRD after the commands with which the guide uninstalls install.yaml', () => {
    const isDeleted = ({ kind, metadata }: Rendered) =>
      metadata.namespace === 'here' ||
      (/^ClusterRole(Binding)?$/.test(kind) && metadata.labels['app.kubernetes.io/instance'] === 'hayate');
    const remaining = render({}, ['--no-hooks']).filter((object) => !isDeleted(object));
    assert.deepEqual(names(remaining), ['CustomResourceDefinition trainingjobs.hayate.dev']);
  });

  it('keeps the pod of helm test until the next test, so that Helm 3 can read its logs', () => {
    const { annotations } = findObject('Pod', 'hayate-test', render()).metadata;
    assert.equal(annotations?.['helm.sh/hook-delete-policy'], 'before-hook-creation');
  });

  it('passes only valid flags to the operator', () => {
    for (const scope of ['cluster', 'namespace']) {
      const { args } = operatorOf(render({ scope }));
      const { status, stderr } = spawnSync(process.execPath, ['operator/main.ts', ...args, '--help'], { cwd: root });
      assert.equal(status, 0, String(stderr));
      assert.equal(args.includes('--namespace=here'), scope === 'namespace');
    }
  });

  it('passes the job defaults of the installation guide to the operator', () => {
    const guide = readFileSync(path.join(root, 'docs/guides/install.md'), 'utf8');
    const values = parse(/^jobDefaults:[^`]*/m.exec(guide)![0]) as Record<string, unknown>;
    assert.partialDeepStrictEqual(readFlags(operatorOf(render(values)).args, { KUBECONFIG: 'any' }), values);
  });

  it('rejects misspelled job defaults', () => {
    for (const value of [
      'containers[0].resources.requests.memory=8GB',
      'tolerations[0].kye=gpu',
      'nodeSelecter.pool=gpu',
    ]) {
      const { ok, text } = helm(
        ['template'],
        ['--set', `images.registry=registry.test,jobDefaults.template.spec.${value}`],
      );
      assert.ok(!ok && /jobDefaults|propertyName 'nodeSelecter'/.test(text), `${value}: ${text}`);
    }
  });

  it('rejects the fields of job defaults that the operator would reject at startup', () => {
    const templates = invalidSamples.filter(({ field = '' }) =>
      /^spec.workers.template(.spec.restartPolicy)?$/.test(field),
    );
    assert.ok(templates.length >= 7);
    for (const { what, manifest } of templates) {
      const { template } = (manifest as TrainingJob).spec.workers;
      assert.throws(() => render({ jobDefaults: { template } }), /Remove from jobDefaults.template/, what);
    }
  });

  it('creates nothing outside its namespace with scope=namespace', () => {
    const objects = render({ scope: 'namespace', 'networkPolicies.enabled': true });
    const outside = objects.filter(({ metadata }) => metadata.namespace !== 'here');
    assert.deepEqual(names(outside), []);
    assert.ok(names(objects).includes('Deployment hayate-operator'));
  });

  it('installs only the CRD, its roles and the dashboards with scope=crd', () => {
    assert.deepEqual(names(render({ scope: 'crd', 'images.registry': '' })), [
      'ClusterRole hayate-admin',
      'ClusterRole hayate-cluster-reader',
      'ClusterRole hayate-edit',
      'ClusterRole hayate-kueue',
      'ClusterRole hayate-view',
      'ConfigMap hayate-dashboard-fleet',
      'ConfigMap hayate-dashboard-job',
      'ConfigMap hayate-dashboard-operator',
      'CustomResourceDefinition trainingjobs.hayate.dev',
    ]);
  });

  it("gives a team's release no dashboard, which its uninstall would remove for everyone", () => {
    assert.doesNotMatch(names(render({ scope: 'namespace' })).join(), /dashboard/);
  });

  it('numbers the panels of each dashboard', () => {
    for (const name of ['fleet', 'job', 'operator']) {
      const file = new URL(`../../charts/hayate/dashboards/${name}.json`, import.meta.url);
      const { panels } = JSON.parse(readFileSync(file, 'utf8')) as { panels: { id?: number }[] };
      assert.equal(new Set(panels.map(({ id }) => id).filter(Boolean)).size, panels.length);
    }
  });

  it('sets no user ID, since OpenShift assigns a range per namespace', () => {
    assert.doesNotMatch(JSON.stringify(render()), /"runAs(User|Group)"/);
  });

  it('has a PodDisruptionBudget only with several replicas', () => {
    const budget = 'PodDisruptionBudget hayate-operator';
    assert.ok(names(render()).includes(budget));
    assert.ok(!names(render({ 'operator.replicas': 1 })).includes(budget));
  });

  it('allows overriding the dashboard labels', () => {
    const labelOf = (values: object) =>
      findObject('ConfigMap', 'hayate-dashboard-fleet', render({ ...values })).metadata.labels['grafana_dashboard'];
    assert.equal(labelOf({}), '1');
    assert.equal(labelOf({ 'dashboards.labels.grafana_dashboard': null }), undefined);
  });

  it('never reads Secrets', () => {
    const roles = render().filter(({ kind }) => kind === 'ClusterRole' || kind === 'Role');
    const rules = roles.flatMap((role) => role['rules'] as { resources: string[]; verbs: string[] }[]);
    const verbsOn = (resource: string) =>
      rules.flatMap(({ resources, verbs }) => (resources.includes(resource) ? verbs : []));
    assert.deepEqual(verbsOn('secrets'), ['create']);
    assert.deepEqual(verbsOn('*'), []);
  });
});

describeChart('chart values', () => {
  const errorFor = (values: Record<string, unknown>) => {
    const { ok, text } = helm(['template', 'hayate'], set({ 'images.registry': 'registry.test/ml', ...values }));
    assert.ok(!ok, `accepted: ${JSON.stringify(values)}`);
    return text;
  };

  it('require a registry, with an actionable error', () => {
    assert.match(
      errorFor({ 'images.registry': '' }),
      /images\.registry is not set.*npm run release.*docs\/guides\/install\.md/,
    );
  });

  for (const [why, values, named] of [
    ['unknown', { registry: 'x' }, /registry/],
    ['misspelt', { 'images.registri': 'x' }, /images.*registri/],
    ['of the wrong type', { 'operator.replicas': 'two' }, /operator\/replicas/],
    ['not in its enum', { scope: 'everywhere' }, /scope.*cluster.*namespace/s],
    ['no registry', { 'images.registry': 'https://images.test' }, /images\/registry/],
  ] as const) {
    it(`are rejected by name if one is ${why}`, () => {
      assert.match(errorFor(values), named);
    });
  }

  it('accept globals from a parent chart', () => {
    assert.ok(render({ global: { region: 'x' } }).length > 0);
  });
});
