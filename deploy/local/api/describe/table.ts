import type { PrinterColumn } from '@hayate/crds/schema/apiextensions.ts';
import type { KubeObject } from '../kinds/object.ts';
import type { ResourceType } from '../kinds/resources.ts';

export interface View {
  type: ResourceType;
  isTable: boolean;
  /** Selects what each Table row includes: the object's metadata (the default), the whole `Object`, or `None`. */
  includeObject: string | null;
  now: Date;
}

/** Renders objects as the meta.k8s.io/v1 Table that `kubectl get` prints. `metadata` is the ListMeta. */
export function tableDocument(
  { type, includeObject, now }: Omit<View, 'isTable'>,
  objects: readonly KubeObject[],
  metadata: object,
): object {
  const columns = columnsOf(type);
  return {
    kind: 'Table',
    apiVersion: 'meta.k8s.io/v1',
    metadata,
    columnDefinitions: columns.map(({ name, type, format, description, priority }) => ({
      name,
      type,
      format: format ?? '',
      description: description ?? '',
      priority: priority ?? 0,
    })),
    rows: objects.map((object) => ({
      cells: columns.map((column) => column.cell(object, now)),
      object: rowObject(object, includeObject),
    })),
  };
}

function rowObject(object: KubeObject, includeObject: string | null): object | null {
  if (includeObject === 'Object') return object;
  if (includeObject === 'None') return null;
  return { kind: 'PartialObjectMetadata', apiVersion: 'meta.k8s.io/v1', metadata: object.metadata };
}

function columnsOf(type: ResourceType): readonly Column[] {
  return type.printerColumns === undefined
    ? builtInColumns(type)
    : [nameColumn, ...type.printerColumns.map(printerColumn)];
}

function printerColumn({ jsonPath, ...column }: PrinterColumn): Column {
  return {
    ...column,
    cell: (object, now) => {
      const value = valueAt(object, jsonPath);
      return value === undefined || value === null ? null : printed(column.type, value, now);
    },
  };
}

/** Converts a value to a cell. As in kube-apiserver, the cell is empty if the value does not have the column's type. */
function printed(type: PrinterColumn['type'], value: unknown, now: Date): Cell {
  switch (type) {
    case 'date':
      return ageSince(value, now);
    case 'integer':
      return typeof value === 'number' ? Math.trunc(value) : null;
    case 'number':
      return typeof value === 'number' ? value : null;
    case 'boolean':
      return typeof value === 'boolean' ? value : null;
    case 'string':
      return typeof value === 'string' ? value : JSON.stringify(value);
  }
}

/** null is an empty cell. */
export type Cell = string | number | boolean | null;

/** A Table column. Columns with priority 1 appear only with `-o wide`. */
export interface Column extends Omit<PrinterColumn, 'jsonPath'> {
  cell: (object: KubeObject, now: Date) => Cell;
}

/** One JSONPath segment: a field name, or a filter `[?(@.key=="value")]` that selects the first matching item. */
const step = /\[\?\(@\.(\w+)=="([^"]*)"\)\]|[^.[]+/g;

/** Evaluates a path such as `spec.nodeName` or `.status.conditions[?(@.type=="Ready")].message`. */
export function valueAt(object: unknown, path: string): unknown {
  return [...path.matchAll(step)].reduce<unknown>((at, [field, key, value]) => {
    if (key === undefined) return (at as Record<string, unknown> | null | undefined)?.[field];
    return Array.isArray(at) ? at.find((item: Record<string, unknown>) => item[key] === value) : undefined;
  }, object);
}

/** Returns the string or number at `path` as text, or `otherwise` if it is missing or empty. */
export function textAt(object: unknown, path: string, otherwise = '<none>'): string {
  const value = valueAt(object, path);
  return (typeof value === 'string' && value !== '') || typeof value === 'number' ? String(value) : otherwise;
}

export function listAt(object: unknown, path: string): readonly unknown[] {
  const value = valueAt(object, path);
  return Array.isArray(value) ? value : [];
}

export function column(name: string, cell: Column['cell'], priority = 0): Column {
  return { name, type: 'string', priority, cell };
}

export function wide(name: string, cell: Column['cell']): Column {
  return column(name, cell, 1);
}

export const nameColumn: Column = {
  name: 'Name',
  type: 'string',
  format: 'name',
  description: 'Name of the object, unique in its namespace.',
  cell: (object) => object.metadata.name,
};

export const ageColumn: Column = column('Age', (object, now) => ageSince(object.metadata.creationTimestamp, now));

const text = (path: string, otherwise?: string): Column['cell'] => {
  return (object) => textAt(object, path, otherwise);
};

const entries = (...paths: string[]): Column['cell'] => {
  return (object) => paths.reduce((sum, path) => sum + Object.keys(valueAt(object, path) ?? {}).length, 0);
};

const data = (...paths: string[]): Column => ({ ...column('Data', entries(...paths)), type: 'integer' });

/** The status of a pod's first container. The local kubelet runs no other container, and never restarts it. */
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

/** Computes the STATUS column of `kubectl get pods`. Source: printPod in Kubernetes. */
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

/** Returns kube-apiserver's columns for a built-in kind, except for columns that are always empty locally. */
export function builtInColumns({ plural }: ResourceType): readonly Column[] {
  return plural === 'events' ? event : [nameColumn, ...(byPlural[plural] ?? [ageColumn])];
}

const second = 1000;
const minute = 60 * second;
const hour = 60 * minute;
const day = 24 * hour;
const year = 365 * day;

/** Formats a duration as `kubectl get` does, with at most two units. Source: apimachinery's HumanDuration. */
export function ageText(spanMs: number): string {
  if (spanMs < -2 * second) return '<invalid>';
  if (spanMs <= 0) return '0s';
  const units = (unitMs: number): number => Math.floor(spanMs / unitMs);
  const mixed = (large: number, largeName: string, small: number, smallName: string): string => {
    const rest = Math.floor((spanMs % large) / small);
    return `${units(large)}${largeName}${rest === 0 ? '' : `${rest}${smallName}`}`;
  };
  if (spanMs < 2 * minute) return `${units(second)}s`;
  if (spanMs < 10 * minute) return mixed(minute, 'm', second, 's');
  if (spanMs < 3 * hour) return `${units(minute)}m`;
  if (spanMs < 8 * hour) return mixed(hour, 'h', minute, 'm');
  if (spanMs < 2 * day) return `${units(hour)}h`;
  if (spanMs < 8 * day) return mixed(day, 'd', hour, 'h');
  if (spanMs < 2 * year) return `${units(day)}d`;
  if (spanMs < 8 * year) return mixed(year, 'y', day, 'd');
  return `${units(year)}y`;
}

/** Formats the age of an RFC 3339 timestamp. Returns `<unknown>` if the timestamp is missing. */
export function ageSince(time: unknown, now: Date): string {
  const from = typeof time === 'string' ? Date.parse(time) : Number.NaN;
  return Number.isNaN(from) ? '<unknown>' : ageText(now.getTime() - from);
}
