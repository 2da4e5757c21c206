import type { StructuralSchema } from '@hayate/crds/schema/apiextensions.ts';
import { fieldSchema, withoutNulls } from '@hayate/crds/schema/prune.ts';
import { isObject } from '../kinds/object.ts';

/** Returns a copy with schema defaults applied recursively. Null counts as absent unless the field is nullable. */
export function applyDefaults<T>(schema: StructuralSchema, value: T): T {
  return fill(schema, withoutNulls(schema, value)) as T;
}

function fill(schema: StructuralSchema | 'anything' | undefined, value: unknown): unknown {
  if (typeof schema !== 'object') return value;
  if (Array.isArray(value)) return value.map((item) => fill(schema.items, item));
  if (!isObject(value)) return value;
  const missing = Object.entries(schema.properties ?? {})
    .filter(([name, field]) => field.default !== undefined && !Object.hasOwn(value, name))
    .map(([name, field]) => [name, structuredClone(field.default)] as const);
  const fields = [...Object.entries(value), ...missing];
  return Object.fromEntries(fields.map(([name, field]) => [name, fill(fieldSchema(schema, name), field)]));
}
