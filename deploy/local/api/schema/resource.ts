import type { StructuralSchema } from '@hayate/crds/schema/apiextensions.ts';
import { objectMeta, pruneFields } from '@hayate/crds/schema/prune.ts';

const wholes = new WeakMap<StructuralSchema, StructuralSchema>();

/** Adds apiVersion, kind and metadata, which CRD schemas leave implicit. */
export function withTypeMeta(schema: StructuralSchema): StructuralSchema {
  const known = wholes.get(schema);
  if (known !== undefined) return known;
  const text: StructuralSchema = { type: 'string' };
  const properties = { ...schema.properties, apiVersion: text, kind: text, metadata: objectMeta };
  const whole: StructuralSchema = { ...schema, type: 'object', properties };
  wholes.set(schema, whole);
  return whole;
}

/**
 * Returns a copy without the fields that the CRD schema or ObjectMeta does not define, and their paths, such as
 * `spec.a[0].b`.
 */
export function prune<T>(schema: StructuralSchema, value: T): { value: T; unknown: string[] } {
  const unknown: string[] = [];
  return { value: pruneFields(withTypeMeta(schema), value, '', unknown) as T, unknown };
}
