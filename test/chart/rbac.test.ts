import assert from 'node:assert/strict';
import { permissions } from '@hayate/operator/permissions.ts';
import { describeChart, type Rendered, render, the } from './helm.ts';

interface Rule {
  apiGroups: string[];
  resources: string[];
  resourceNames?: string[];
  verbs: string[];
}

/** One line a right: `hayate.dev/trainingjobs get`. */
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

function permissionsIn(...places: string[]): string[] {
  return permissions
    .filter(({ where }) => places.includes(where))
    .flatMap(({ group, resource, verbs, names = [] }) =>
      verbs.map((verb) => `${group}/${resource} ${verb} ${names.join()}`),
    )
    .sort();
}

describeChart('permissions of the installed operator', () => {
  it('are those that it needs, no more and no less, for all namespaces', () => {
    const objects = render();
    assert.deepEqual(permissionsOf(the('ClusterRole', 'hayate-operator', objects)), permissionsIn('jobs', 'cluster'));
    assert.deepEqual(permissionsOf(the('Role', 'hayate-operator', objects)), permissionsIn('lease'));
  });

  it('are those that it needs, no more and no less, for one namespace', () => {
    assert.deepEqual(
      permissionsOf(the('Role', 'hayate-operator', render({ scope: 'namespace' }))),
      permissionsIn('jobs', 'lease'),
    );
  });
});
