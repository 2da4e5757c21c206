import type { ObjectMeta as CommonMeta } from '@hayate/crds/object-meta.ts';

export type Json = null | boolean | number | string | Json[] | JsonObject;

export interface JsonObject {
  [field: string]: Json;
}

export interface ObjectMeta extends CommonMeta {
  generateName?: string;
}

/** A stored Kubernetes object. It is immutable: every write creates a new object. */
export interface KubeObject {
  apiVersion: string;
  kind: string;
  metadata: ObjectMeta;
  [field: string]: unknown;
}

export function isObject(value: unknown): value is JsonObject {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}

/** The maximum nesting depth of request bodies and stored objects. It keeps recursion from overflowing the stack. */
export const maxDepth = 128;

export interface Extent {
  /** Serialized length, ignoring escapes. */
  bytes: number;
  /** Number of nodes: scalars, arrays and objects. */
  values: number;
  /** 1 for a scalar or an empty container. */
  depth: number;
}

/** Up to this length, a string is measured in characters instead of UTF-8 bytes, which is faster and nearly exact. */
const shortText = 64;

function textBytes(text: string): number {
  return text.length > shortText ? Buffer.byteLength(text) : text.length;
}

/** Measures a value. Stops early once a limit is exceeded, which bounds the cost for huge values. */
export function extentOf(value: unknown, limits: Pick<Extent, 'bytes' | 'depth'>): Extent {
  const extent: Extent = { bytes: 0, values: 0, depth: 0 };
  const visit = (value: unknown, depth: number): void => {
    extent.values += 1;
    if (depth > extent.depth) extent.depth = depth;
    if (typeof value === 'string') extent.bytes += textBytes(value) + 2;
    else if (typeof value === 'number') extent.bytes += String(value).length;
    else if (typeof value !== 'object' || value === null) extent.bytes += 4;
    else if (Array.isArray(value)) {
      extent.bytes += 2 + value.length;
      for (const item of value) {
        if (extent.bytes > limits.bytes || extent.depth > limits.depth) return;
        visit(item, depth + 1);
      }
    } else {
      extent.bytes += 2;
      for (const name of Object.keys(value)) {
        if (extent.bytes > limits.bytes || extent.depth > limits.depth) return;
        extent.bytes += textBytes(name) + 4;
        visit((value as JsonObject)[name], depth + 1);
      }
    }
  };
  visit(value, 1);
  return extent;
}

/** Deep equality of JSON values. The order of fields does not matter, and an undefined field counts as absent. */
export function jsonEqual(a: unknown, b: unknown): boolean {
  if (a === b) return true;
  if (Array.isArray(a)) {
    return Array.isArray(b) && a.length === b.length && a.every((item, index) => jsonEqual(item, b[index]));
  }
  if (!isObject(a) || !isObject(b)) return false;
  const keys = Object.keys(a).filter((key) => a[key] !== undefined);
  if (keys.length !== Object.keys(b).filter((key) => b[key] !== undefined).length) return false;
  return keys.every((key) => Object.hasOwn(b, key) && jsonEqual(a[key], b[key]));
}

/** Serializes with sorted keys, so that equal values give equal strings. */
export function canonicalText(value: unknown): string {
  const sorted = (_: string, inner: unknown): unknown =>
    isObject(inner) ? Object.fromEntries(Object.entries(inner).sort(([a], [b]) => (a < b ? -1 : 1))) : inner;
  return JSON.stringify(value, sorted) ?? 'null';
}

/** Reads a field, but ignores inherited properties, because `name` is user input and could be `constructor`. */
export function ownField(object: JsonObject, name: string): Json | undefined {
  return Object.hasOwn(object, name) ? object[name] : undefined;
}
