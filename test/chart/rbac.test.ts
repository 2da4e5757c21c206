import assert from 'node:assert/strict';
import { gangPermissions, permissions } from '@hayate/operator/permissions.ts';
import { describeChart, findObject, type Rendered, render } from './helm.ts';

interface Rule {
  apiGroups: string[];
  resources: string[];
  resourceNames?: string[];
  verbs: string[];
}

/** One line per permission: `hayate.dev/trainingjobs get`. */
function permissionsOf(...roles: Rendered[]): string[] {
  const lines = (roles.flatMap((role) => role['rules']) as Rule[]).flatMap((rule) =>
    rule.apiGroups.flatMap((group) =>
      rule.resources.flatMap((resource) =>
        rule.verbs.map((verb) => `${group}/${resource} ${verb} ${(rule.resourceNames ?? []).join()}`),
      ),
    ),
  );
  return lines.sort();
}

/** `scopes` may include API versions of `gangPermissions`. */
function permissionsIn(...scopes: string[]): string[] {
  return [
    ...permissions.filter(({ scope }) => scopes.includes(scope)),
    ...scopes.flatMap((api) => gangPermissions[api] ?? []),
  ]
    .flatMap(({ group, resource, verbs, names = [] }) =>
      verbs.map((verb) => `${group}/${resource} ${verb} ${names.join()}`),
    )
    .sort();
}

describeChart('operator RBAC', () => {
  it('tells the operator its own service account', () => {
    const deployment = JSON.stringify(findObject('Deployment', 'hayate-operator', render()));
    assert.match(deployment, /"serviceAccountName":"hayate-operator".*"--service-account=here\/hayate-operator"/);
  });

  it('grants exactly the required permissions with scope=cluster', () => {
    const objects = render();
    assert.deepEqual(
      permissionsOf(findObject('ClusterRole', 'hayate-operator', objects)),
      permissionsIn('jobs', 'cluster', 'kueue.x-k8s.io/v1beta2', 'scheduling.k8s.io/v1alpha2'),
    );
    assert.deepEqual(permissionsOf(findObject('Role', 'hayate-operator', objects)), permissionsIn('lease'));
  });

  it("grants Volcano's PodGroups if it is selected", () => {
    const role = findObject('Role', 'hayate-operator', render({ scope: 'namespace', gangScheduler: 'volcano' }));
    assert.deepEqual(permissionsOf(role), permissionsIn('jobs', 'lease', 'scheduling.volcano.sh/v1beta1'));
  });

  it('grants exactly the required permissions with scope=namespace', () => {
    assert.deepEqual(
      permissionsOf(findObject('Role', 'hayate-operator', render({ scope: 'namespace' }))),
      permissionsIn('jobs', 'lease'),
    );
  });
});
