import type { KubeObject } from '../kinds/object.ts';
import { ageSince } from './ages.ts';

/** null is an empty cell. */
export type Cell = string | number | boolean | null;

/** A Table column. Columns with priority 1 appear only with `-o wide`. */
export interface Column {
  name: string;
  type: string;
  format?: string;
  description?: string;
  priority?: number;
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

/** A column for `-o wide`. */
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
