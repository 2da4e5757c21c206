import { type CelInput, type CelResult, celEnv, isCelError, parse, plan } from '@bufbuild/cel';
import { strings } from '@bufbuild/cel/ext';
import type { StructuralSchema } from '@hayate/crds/schema/apiextensions.ts';
import { fieldSchema, objectMeta, pruneFields, withoutNulls } from '@hayate/crds/schema/prune.ts';
import {
  duplicateValue,
  firstCauses,
  invalidValue,
  invalidWithoutValue,
  requiredValue,
  rulesNotChecked,
  tooLong,
  tooMany,
  unsupportedValue,
  wrongType,
} from '../causes.ts';
import type { StatusCause as Cause } from '../errors.ts';
import { canonicalText, isObject, type JsonObject, jsonEqual, ownField } from '../kinds/object.ts';

/**
 * Validates an object against its CRD schema and then its CEL rules. Defaults must already be applied. If `old` is
 * given, unchanged values are skipped (validation ratcheting) and transition rules apply.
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

function formatName(value: unknown): string {
  if (typeof value !== 'number') return '';
  return Number.isInteger(value) ? 'int64' : 'float64';
}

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

type Program = (bindings: Record<string, CelInput>) => CelResult;

const environment = celEnv({ funcs: strings });
/** Compiled CEL rules, by expression. This cache needs no size limit, because rules come only from CRDs. */
const programs = new Map<string, Program>();

function compiled(expression: string): Program {
  if (!programs.has(expression)) programs.set(expression, plan(environment, parse(expression)));
  return programs.get(expression)!;
}

/**
 * Evaluates the x-kubernetes-validations rules of `schema` recursively. Transition rules, which use oldSelf, apply only
 * to updates. Other rules skip unchanged values. The evaluation order and the messages follow schema/cel/validation.go
 * of apiextensions-apiserver.
 */
export function validateRules(schema: StructuralSchema, value: unknown, old?: unknown): Iterable<Cause> {
  return visitRules(schema, value, old, '');
}

function* visitRules(schema: StructuralSchema, value: unknown, old: unknown, field: string): Generator<Cause> {
  if (value === null || value === undefined) return;
  yield* ownRules(schema, value, old, field);
  if (Array.isArray(value)) {
    const { items } = schema;
    if (items === undefined) return;
    const before = counterparts(schema['x-kubernetes-list-map-keys'], old);
    for (const [index, item] of value.entries()) yield* visitRules(items, item, before(item), `${field}[${index}]`);
  } else if (isObject(value)) {
    const before = isObject(old) ? old : {};
    for (const [name, inner] of Object.entries(value)) {
      const own = Object.hasOwn(schema.properties ?? {}, name) ? schema.properties?.[name] : undefined;
      const other = typeof schema.additionalProperties === 'object' ? schema.additionalProperties : undefined;
      const was = ownField(before, name);
      if (own !== undefined) yield* visitRules(own, inner, was, field === '' ? name : `${field}.${name}`);
      else if (other !== undefined) yield* visitRules(other, inner, was, `${field}[${name}]`);
    }
  }
}

function ownRules(schema: StructuralSchema, value: unknown, old: unknown, field: string): Cause[] {
  const rules = schema['x-kubernetes-validations'] ?? [];
  if (rules.length === 0) return [];
  const bindings: Record<string, CelInput> = { self: celValue(schema, value) };
  if (old !== undefined && old !== null) bindings['oldSelf'] = celValue(schema, old);
  const unchanged = old !== undefined && jsonEqual(value, old);
  return rules.flatMap(({ rule, message, fieldPath = '' }) => {
    const usesOldSelf = /\boldSelf\b/.test(rule);
    if (usesOldSelf ? bindings['oldSelf'] === undefined : unchanged) return [];
    const result = compiled(rule)(bindings);
    if (result === true) return [];
    if (isCelError(result)) {
      const why = result.message.replace(/^field not found: /, 'no such key: ');
      return invalidWithoutValue(field || '<nil>', `${why} evaluating rule: ${message}`);
    }
    const at = `${field}${fieldPath}`.replace(/^\./, '') || '<nil>';
    // Like Kubernetes 1.35, omit an object or list value from the message (kubernetes/kubernetes pull request 133832).
    return typeof value === 'object' ? invalidWithoutValue(at, message) : invalidValue(at, value, message);
  });
}

/** CEL's reserved words, which must be escaped in field names. Source: apiserver's cel.Escape. */
const reserved = new Set(
  'true false null in as break const continue else for function if import let loop package namespace return var void while'.split(
    ' ',
  ),
);

function ruleName(field: string): string {
  if (reserved.has(field)) return `__${field}__`;
  return field
    .replaceAll('__', '__underscores__')
    .replaceAll('.', '__dot__')
    .replaceAll('-', '__dash__')
    .replaceAll('/', '__slash__');
}

const toTimestamp = plan(celEnv(), parse('timestamp(text)'));

function timestamp(text: string): CelInput {
  const value = toTimestamp({ text });
  return isCelError(value) ? text : value;
}

/**
 * Converts JSON to CEL values. Integers become ints unless the schema says `number`, and date-times become timestamps.
 * Without a schema, the type is inferred.
 */
export function celValue(schema: StructuralSchema | undefined, value: unknown): CelInput {
  if (Array.isArray(value)) return value.map((item) => celValue(schema?.items, item));
  if (isObject(value)) {
    return new Map(
      Object.entries(value).map(([name, field]) => {
        const child = schema === undefined ? 'anything' : fieldSchema(schema, name);
        const named = schema?.properties !== undefined ? ruleName(name) : name;
        return [named, celValue(child === 'anything' ? undefined : child, field)];
      }),
    );
  }
  if (typeof value === 'number') {
    const whole = Number.isSafeInteger(value) && schema?.type !== 'number';
    return whole ? BigInt(value) : value;
  }
  if (typeof value === 'string' && schema?.format === 'date-time') return timestamp(value);
  return typeof value === 'string' || typeof value === 'boolean' ? value : null;
}

/** Returns the fields that identify a list item. `keys` is the list's x-kubernetes-list-map-keys. */
export function identity(keys: readonly string[], item: unknown): unknown {
  return Object.fromEntries(keys.map((key) => [key, isObject(item) ? ownField(item, key) : undefined]));
}

/** Returns a function that finds a list item's previous version in `old`. If `keys` is undefined, it finds nothing. */
export function counterparts(keys: readonly string[] | undefined, old: unknown): (item: unknown) => unknown {
  if (keys === undefined || !Array.isArray(old)) return () => undefined;
  const text = (item: unknown): string => canonicalText(identity(keys, item));
  const byKey = new Map(old.map((item: unknown) => [text(item), item] as const).reverse());
  return (item) => byKey.get(text(item));
}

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
 * Removes the fields that neither the CRD schema nor ObjectMeta defines. Returns the pruned copy, and the paths of the
 * removed fields, such as `spec.a[0].b`.
 */
export function prune<T>(schema: StructuralSchema, value: T): { value: T; unknown: string[] } {
  const unknown: string[] = [];
  return { value: pruneFields(withTypeMeta(schema), value, '', unknown) as T, unknown };
}
