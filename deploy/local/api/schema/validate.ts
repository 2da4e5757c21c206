import type { StructuralSchema } from '@hayate/crds/schema/apiextensions.ts';
import {
  duplicateValue,
  firstCauses,
  invalidValue,
  requiredValue,
  rulesNotChecked,
  tooLong,
  tooMany,
  unsupportedValue,
  wrongType,
} from '../causes.ts';
import type { StatusCause as Cause } from '../errors.ts';
import { canonicalText, isObject, type JsonObject, jsonEqual, ownField } from '../kinds/object.ts';
import { validateRules } from './cel.ts';
import { counterparts, identity } from './list-map.ts';
import { withTypeMeta } from './resource.ts';

/**
 * Validates a defaulted object against its CRD schema, then its CEL rules. With `old`, unchanged values are skipped
 * (validation ratcheting) and transition rules apply.
 */
export function validate(schema: StructuralSchema, value: unknown, old?: unknown): Cause[] {
  const causes = firstCauses(visit(withTypeMeta(schema), value, '', old));
  const unchecked = rulesNotChecked(causes);
  return [...causes, ...(unchecked === undefined ? firstCauses(validateRules(schema, value, old)) : [unchecked])];
}

/** Validates a value recursively, with kube-openapi's messages. */
function* visit(schema: StructuralSchema, value: unknown, field: string, old: unknown): Generator<Cause> {
  if (old !== undefined && jsonEqual(value, old)) return;
  yield* typeCauses(schema, value, field);
  yield* valueCauses(schema, value, field);
  if (Array.isArray(value)) yield* listCauses(schema, value, field, old);
  else if (isObject(value)) yield* objectCauses(schema, value, field, old);
  if (schema.anyOf?.every((branch) => typeCauses(branch, value, field).length > 0))
    yield invalidValue(field, value, `"${field}" must validate at least one schema (anyOf)`);
}

function typeCauses(schema: StructuralSchema, value: unknown, field: string): Cause[] {
  const { type, format } = schema;
  if (type === undefined) return [];
  if (value === null) return schema.nullable === true ? [] : [wrongType(field, type, 'null')];
  const actual = typeName(value);
  const fits = actual === type || (type === 'number' && actual === 'integer');
  const scalar = actual !== 'string' && actual !== 'array';
  if (!fits && scalar && format !== undefined) return [wrongType(field, format, formatName(value))];
  if (!fits) return format !== undefined && type === 'string' && !scalar ? [] : [wrongType(field, type, actual)];
  if (format === 'date-time' && typeof value === 'string' && !isDateTime(value)) {
    return [wrongType(field, format, value)];
  }
  return [];
}

function typeName(value: unknown): string {
  if (Array.isArray(value)) return 'array';
  if (typeof value === 'number') return Number.isInteger(value) ? 'integer' : 'number';
  return typeof value;
}

/** Returns the format name that kube-apiserver reports for a number. */
function formatName(value: unknown): string {
  if (typeof value !== 'number') return '';
  return Number.isInteger(value) ? 'int64' : 'float64';
}

/** Checks RFC 3339 as kube-apiserver does. */
function isDateTime(text: string): boolean {
  return (
    /^\d{4}-\d\d-\d\d[Tt]\d\d:\d\d:\d\d(\.\d+)?([Zz]|[+-]\d\d:?\d\d)$/.test(text) && !Number.isNaN(Date.parse(text))
  );
}

function valueCauses(schema: StructuralSchema, value: unknown, field: string): Cause[] {
  const causes: Cause[] = [];
  if (
    schema.enum !== undefined &&
    !(value === null && schema.nullable === true) &&
    !schema.enum.some((e) => jsonEqual(e, value))
  ) {
    causes.push(unsupportedValue(field, value, schema.enum));
  }
  if (typeof value === 'string') causes.push(...textCauses(schema, value, field));
  if (typeof value === 'number') causes.push(...numberCauses(schema, value, field));
  return causes;
}

function textCauses(schema: StructuralSchema, value: string, field: string): Cause[] {
  const { minLength, maxLength, pattern } = schema;
  const length = (minLength ?? maxLength) === undefined ? 0 : Array.from(value).length;
  if (maxLength !== undefined && length > maxLength) return [tooLong(field, maxLength)];
  if (minLength !== undefined && length < minLength) {
    return [invalidValue(field, value, `${field} in body should be at least ${minLength} chars long`)];
  }
  if (pattern === undefined || new RegExp(pattern, 'u').test(value)) return [];
  return [invalidValue(field, value, `${field} in body should match '${pattern}'`)];
}

function numberCauses({ minimum, maximum }: StructuralSchema, value: number, field: string): Cause[] {
  const bad = (rule: string) => [invalidValue(field, value, `${field} in body should be ${rule}`)];
  if (maximum !== undefined && value > maximum) return bad(`less than or equal to ${maximum}`);
  return minimum !== undefined && value < minimum ? bad(`greater than or equal to ${minimum}`) : [];
}

function* listCauses(schema: StructuralSchema, value: unknown[], field: string, old: unknown): Generator<Cause> {
  const { items, minItems, maxItems } = schema;
  const keys = schema['x-kubernetes-list-map-keys'];
  if (minItems !== undefined && value.length < minItems) {
    yield invalidValue(field, value.length, `${field} in body should have at least ${minItems} items`);
  }
  if (maxItems !== undefined && value.length > maxItems) yield tooMany(field, value.length, maxItems);
  if (items !== undefined) {
    const before = counterparts(keys, old);
    for (const [index, item] of value.entries()) yield* visit(items, item, `${field}[${index}]`, before(item));
  }
  if (keys !== undefined) {
    const seen = new Set<string>();
    for (const [index, item] of value.entries()) {
      const text = canonicalText(identity(keys, item));
      if (seen.has(text)) yield duplicateValue(`${field}[${index}]`, identity(keys, item));
      seen.add(text);
    }
  }
}

function* objectCauses(schema: StructuralSchema, value: JsonObject, field: string, old: unknown): Generator<Cause> {
  const { required, properties, additionalProperties } = schema;
  const child = (name: string): string => (field === '' ? name : `${field}.${name}`);
  const before = isObject(old) ? old : {};
  for (const [name, inner] of Object.entries(value)) {
    const own = Object.hasOwn(properties ?? {}, name) ? properties?.[name] : additionalProperties;
    if (typeof own === 'object') yield* visit(own, inner, child(name), ownField(before, name));
  }
  for (const name of required ?? []) if (!Object.hasOwn(value, name)) yield requiredValue(child(name));
}
