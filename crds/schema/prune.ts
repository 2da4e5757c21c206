import { isObject } from '../object-meta.ts';
import type { StructuralSchema } from './apiextensions.ts';

const text: StructuralSchema = { type: 'string' };
const optional: StructuralSchema = { type: 'string', nullable: true };
const integer: StructuralSchema = { type: 'integer', nullable: true };
const time: StructuralSchema = { type: 'string', format: 'date-time', nullable: true };
const stringMap: StructuralSchema = { type: 'object', nullable: true, additionalProperties: optional };

/** Schema of object metadata, which CRDs do not describe. Null is treated as unset. Source: meta/v1 ObjectMeta. */
export const objectMeta: StructuralSchema = {
  type: 'object',
  properties: {
    name: optional,
    generateName: optional,
    namespace: optional,
    selfLink: optional,
    uid: optional,
    resourceVersion: optional,
    generation: integer,
    creationTimestamp: time,
    deletionTimestamp: time,
    deletionGracePeriodSeconds: integer,
    labels: stringMap,
    annotations: stringMap,
    finalizers: { type: 'array', nullable: true, items: text },
    ownerReferences: {
      type: 'array',
      nullable: true,
      items: {
        type: 'object',
        required: ['apiVersion', 'kind', 'name', 'uid'],
        properties: {
          apiVersion: text,
          kind: text,
          name: text,
          uid: text,
          controller: { type: 'boolean', nullable: true },
          blockOwnerDeletion: { type: 'boolean', nullable: true },
        },
      },
    },
    managedFields: {
      type: 'array',
      nullable: true,
      items: { type: 'object', 'x-kubernetes-preserve-unknown-fields': true },
    },
  },
};

/**
 * Returns a copy of `value` without the fields that `schema` does not declare. Appends the path of each removed field,
 * such as `spec.a[0].b`, to `unknown`. An object with `x-kubernetes-preserve-unknown-fields` keeps its undeclared
 * fields, but the objects in its declared fields are still pruned.
 */
export function pruneFields(schema: StructuralSchema, value: unknown, path: string, unknown: string[]): unknown {
  if (Array.isArray(value)) {
    const { items } = schema;
    if (items === undefined) return value;
    return value.map((item, index) => pruneFields(items, item, `${path}[${index}]`, unknown));
  }
  if (typeof value !== 'object' || value === null) return value;
  const kept = Object.entries(value).flatMap(([name, field]) => {
    const known = fieldSchema(schema, name);
    const child = path === '' ? name : `${path}.${name}`;
    if (known === undefined) unknown.push(child);
    if (known === undefined) return [];
    return [[name, known === 'anything' ? field : pruneFields(known, field, child, unknown)] as const];
  });
  return Object.fromEntries(kept);
}

export function fieldSchema(schema: StructuralSchema, name: string): StructuralSchema | 'anything' | undefined {
  const declared = Object.hasOwn(schema.properties ?? {}, name) ? schema.properties?.[name] : undefined;
  if (declared !== undefined) return declared;
  if (typeof schema.additionalProperties === 'object') return schema.additionalProperties;
  const anything = schema.additionalProperties === true || schema['x-kubernetes-preserve-unknown-fields'] === true;
  return anything ? 'anything' : undefined;
}

/** Drops null values of non-nullable fields, as the API server does. */
export function withoutNulls(node: StructuralSchema | undefined, value: unknown): unknown {
  if (Array.isArray(value)) return value.map((item) => withoutNulls(node?.items, item));
  if (!isObject(value)) return value;
  const entries = Object.entries(value).flatMap(([name, field]) => {
    const child = node === undefined ? undefined : fieldSchema(node, name);
    if (child === undefined || child === 'anything') return [[name, field] as const];
    return field === null && child.nullable !== true ? [] : [[name, withoutNulls(child, field)] as const];
  });
  return Object.fromEntries(entries);
}
