import type { KubeObject } from '../kinds/object.ts';
import type { ResourceType } from '../kinds/resources.ts';
import { ageSince } from './ages.ts';
import { ageColumn, type Column, column, listAt, nameColumn, textAt, valueAt, wide } from './column.ts';

const text = (path: string, otherwise?: string): Column['cell'] => {
  return (object) => textAt(object, path, otherwise);
};

/** Counts the entries of all maps at `paths`. */
const entries = (...paths: string[]): Column['cell'] => {
  return (object) => paths.reduce((sum, path) => sum + Object.keys(valueAt(object, path) ?? {}).length, 0);
};

const data = (...paths: string[]): Column => ({ ...column('Data', entries(...paths)), type: 'integer' });

/** The local kubelet runs only the first container of a pod, and never restarts it. */
const container = 'status.containerStatuses.0';

const pod: readonly Column[] = [
  column('Ready', (object) => {
    return `${valueAt(object, `${container}.ready`) === true ? 1 : 0}/${listAt(object, 'spec.containers').length}`;
  }),
  column('Status', podStatus),
  column('Restarts', () => '0'),
  ageColumn,
  wide('IP', text('status.podIP')),
  wide('Node', text('spec.nodeName')),
];

/** In order of precedence: Terminating, the container's reason, the phase. Source: Kubernetes' printPod. */
function podStatus(object: KubeObject): string {
  const phase = textAt(object, 'status.phase', 'Unknown');
  if (object.metadata.deletionTimestamp !== undefined && phase !== 'Succeeded' && phase !== 'Failed')
    return 'Terminating';
  const state = valueAt(object, `${container}.state`);
  return textAt(state, 'waiting.reason', textAt(state, 'terminated.reason', phase));
}

const service: readonly Column[] = [
  column('Type', text('spec.type')),
  column('Cluster-IP', text('spec.clusterIP')),
  column('External-IP', () => '<none>'),
  column('Port(s)', servicePorts),
  ageColumn,
  wide('Selector', (object) => {
    const selector = Object.entries(valueAt(object, 'spec.selector') ?? {}).map(([key, value]) => `${key}=${value}`);
    return selector.toSorted().join(',') || '<none>';
  }),
];

function servicePorts(object: KubeObject): string {
  const ports = listAt(object, 'spec.ports').map(
    (port) => `${textAt(port, 'port')}/${textAt(port, 'protocol', 'TCP')}`,
  );
  return ports.join(',') || '<none>';
}

const event: readonly Column[] = [
  column('Last Seen', (object, now) => ageSince(object['lastTimestamp'] ?? object.metadata.creationTimestamp, now)),
  column('Type', text('type', '')),
  column('Reason', text('reason', '')),
  column('Object', ({ involvedObject: involved }) => {
    return `${textAt(involved, 'kind', '').toLowerCase()}/${textAt(involved, 'name', '')}`;
  }),
  wide('Source', text('source.component', '')),
  column('Message', text('message', '')),
  wide('Count', text('count', '1')),
  { ...nameColumn, priority: 1 },
];

const byPlural: Readonly<Record<string, readonly Column[]>> = {
  pods: pod,
  services: service,
  nodes: [column('Status', () => 'Ready'), ageColumn],
  namespaces: [column('Status', text('status.phase')), ageColumn],
  configmaps: [data('data', 'binaryData'), ageColumn],
  secrets: [column('Type', text('type', '')), data('data'), ageColumn],
  leases: [column('Holder', text('spec.holderIdentity', '')), ageColumn],
};

/** Those of kube-apiserver's columns that can have a value on a local cluster. */
export function builtInColumns({ plural }: ResourceType): readonly Column[] {
  return plural === 'events' ? event : [nameColumn, ...(byPlural[plural] ?? [ageColumn])];
}
