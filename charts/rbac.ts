import type { Permission } from '@hayate/operator/permissions.ts';

/** A rule of a Role or ClusterRole. Source: rbac.authorization.k8s.io/v1 PolicyRule. */
interface PolicyRule {
  apiGroups: string[];
  resources: string[];
  verbs: string[];
}

/** Returns the operator's RBAC rules for `scope`. If `scope` is omitted, returns the rules for all scopes. */
export function policyRules(permissions: readonly Permission[], scope?: Permission['scope']): PolicyRule[] {
  return permissions
    .filter((permission) => permission.scope === (scope ?? permission.scope))
    .map(({ group, resource, verbs }) => ({
      apiGroups: [group],
      resources: [resource],
      verbs: [...verbs],
    }));
}

const scopes = {
  jobs: 'watched namespaces',
  lease: 'its own namespace',
  cluster: 'the cluster',
} satisfies Record<Permission['scope'], string>;

export function rbacTable(permissions: readonly Permission[]): string {
  const rows = permissions.map(({ resource, verbs, scope, purpose }) => [
    resource,
    verbs.join(', '),
    scopes[scope],
    purpose,
  ]);
  const header = ['resource', 'verbs', 'scope', 'purpose'];
  const widths = header.map((title, column) => Math.max(title.length, ...rows.map((row) => row[column]!.length)));
  const line = (cells: string[]) => `| ${cells.map((cell, column) => cell.padEnd(widths[column]!)).join(' | ')} |`;
  return [line(header), line(widths.map((width) => '-'.repeat(width))), ...rows.map(line), ''].join('\n');
}
