import assert from 'node:assert/strict';
import { telemetryPort } from '@hayate/crds/worker-config.ts';
import { describeChart, findObject, type Rendered, render } from './helm.ts';

const specOf = (object: Rendered) =>
  object['spec'] as {
    egress: { ports?: { port: number }[] }[];
  };

describeChart('chart network policies', () => {
  it('are disabled by default', () => {
    assert.deepEqual(
      render().filter(({ kind }) => kind === 'NetworkPolicy'),
      [],
    );
  });

  it("select only the operator, since another policy would widen a job's own", () => {
    const policies = render({ 'networkPolicies.enabled': true }).filter(({ kind }) => kind === 'NetworkPolicy');
    assert.deepEqual(
      policies.map(({ metadata }) => metadata.name),
      ['hayate-operator'],
    );
  });

  it('allow operator egress to the API server, DNS and worker telemetry', () => {
    const objects = render({ 'networkPolicies.enabled': true, 'networkPolicies.apiServerPorts': [7443] });
    const { egress } = specOf(findObject('NetworkPolicy', 'hayate-operator', objects));
    const ports = egress.flatMap((rule) => rule.ports?.map(({ port }) => port));
    assert.deepEqual(ports, [7443, 53, 53, telemetryPort]);
  });
});
