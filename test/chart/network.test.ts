import assert from 'node:assert/strict';
import { telemetryPort } from '@hayate/crds/worker-config.ts';
import { labelsOf } from '@hayate/operator/trainingjob/desired/labels.ts';
import { describeChart, findObject, type Rendered, render } from './helm.ts';

const specOf = (object: Rendered) =>
  object['spec'] as {
    podSelector: { matchLabels: Record<string, string> };
    policyTypes: string[];
    ingress: { ports?: { port: number }[] }[];
    egress: { ports?: { port: number }[] }[];
  };

describeChart('chart network policies', () => {
  it('are disabled by default', () => {
    assert.deepEqual(
      render().filter(({ kind }) => kind === 'NetworkPolicy'),
      [],
    );
  });

  it('restrict worker ingress in each listed namespace, but not egress', () => {
    const objects = render({ 'networkPolicies.enabled': true, 'networkPolicies.jobNamespaces': ['team-a', 'here'] });
    const policies = objects.filter(({ metadata }) => metadata.name === 'hayate-workers');
    assert.deepEqual(new Set(policies.map(({ metadata }) => metadata.namespace)), new Set(['here', 'team-a']));
    for (const policy of policies) {
      assert.partialDeepStrictEqual(labelsOf({ name: 'mnist' }, 'worker'), specOf(policy).podSelector.matchLabels);
      assert.deepEqual(specOf(policy).policyTypes, ['Ingress']);
      const [peers, metrics] = specOf(policy).ingress;
      assert.equal(peers?.ports, undefined);
      assert.deepEqual(metrics?.ports, [{ port: telemetryPort }]);
    }
  });

  it('allow operator egress to the API server, DNS and worker telemetry', () => {
    const objects = render({ 'networkPolicies.enabled': true, 'networkPolicies.apiServerPorts': [7443] });
    const { egress } = specOf(findObject('NetworkPolicy', 'hayate-operator', objects));
    const ports = egress.flatMap((rule) => rule.ports?.map(({ port }) => port));
    assert.deepEqual(ports, [7443, 53, 53, telemetryPort]);
  });
});
