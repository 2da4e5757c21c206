import type { Permission } from '@hayate/operator/permissions.ts';

/** A rule of a Role or ClusterRole. Source: rbac.authorization.k8s.io/v1 PolicyRule. */
interface PolicyRule {
  apiGroups: string[];
  resources: string[];
  resourceNames?: string[];
  verbs: string[];
}

/** The rules for the permissions that the operator needs in one kind of place. */
export function policyRules(permissions: readonly Permission[], where: Permission['where']): PolicyRule[] {
  return permissions
    .filter((permission) => permission.where === where)
    .map(({ group, resource, names, verbs }) => ({
      apiGroups: [group],
      resources: [resource],
      ...(names === undefined ? {} : { resourceNames: [...names] }),
      verbs: [...verbs],
    }));
}

const places = {
  jobs: 'namespaces whose jobs it runs',
  lease: 'its own namespace',
  cluster: 'the cluster',
} satisfies Record<Permission['where'], string>;

/** The operator's permissions, with reasons, as a Markdown table. */
export function rbacTable(permissions: readonly Permission[]): string {
  const rows = permissions.map(({ resource, names, verbs, where, why }) => [
    names === undefined ? resource : `${resource} (only ${names.join(', ')})`,
    verbs.join(', '),
    places[where],
    why,
  ]);
  const header = ['resource', 'verbs', 'where', 'why'];
  const widths = header.map((title, column) => Math.max(title.length, ...rows.map((row) => row[column]!.length)));
  const line = (cells: string[]) => `| ${cells.map((cell, column) => cell.padEnd(widths[column]!)).join(' | ')} |`;
  return [line(header), line(widths.map((width) => '-'.repeat(width))), ...rows.map(line), ''].join('\n');
}
