import { type CelInput, type CelResult, celEnv, isCelError, parse, plan } from '@bufbuild/cel';
import { strings } from '@bufbuild/cel/ext';
import type { StructuralSchema } from '@hayate/crds/schema/apiextensions.ts';
import { invalidValue, invalidWithoutValue } from '../causes.ts';
import type { StatusCause as Cause } from '../errors.ts';
import { isObject, jsonEqual, ownField } from '../kinds/object.ts';
import { celValue } from './cel-value.ts';
import { counterparts } from './list-map.ts';

type Program = (bindings: Record<string, CelInput>) => CelResult;

const environment = celEnv({ funcs: strings });
/** The cache needs no bound, because rules come only from CRDs. */
const programs = new Map<string, Program>();

function compiled(expression: string): Program {
  if (!programs.has(expression)) programs.set(expression, plan(environment, parse(expression)));
  return programs.get(expression)!;
}

/**
 * Evaluates the x-kubernetes-validations rules of `schema` recursively. Transition rules (oldSelf) apply only to
 * updates; other rules skip unchanged values. Source of order and messages: apiextensions-apiserver's
 * schema/cel/validation.go.
 */
export function validateRules(schema: StructuralSchema, value: unknown, old?: unknown): Iterable<Cause> {
  return visit(schema, value, old, '');
}

function* visit(schema: StructuralSchema, value: unknown, old: unknown, field: string): Generator<Cause> {
  if (value === null || value === undefined) return;
  yield* ownRules(schema, value, old, field);
  if (Array.isArray(value)) {
    const { items } = schema;
    if (items === undefined) return;
    const before = counterparts(schema['x-kubernetes-list-map-keys'], old);
    for (const [index, item] of value.entries()) yield* visit(items, item, before(item), `${field}[${index}]`);
  } else if (isObject(value)) {
    const before = isObject(old) ? old : {};
    for (const [name, inner] of Object.entries(value)) {
      const own = Object.hasOwn(schema.properties ?? {}, name) ? schema.properties?.[name] : undefined;
      const other = typeof schema.additionalProperties === 'object' ? schema.additionalProperties : undefined;
      const was = ownField(before, name);
      if (own !== undefined) yield* visit(own, inner, was, field === '' ? name : `${field}.${name}`);
      else if (other !== undefined) yield* visit(other, inner, was, `${field}[${name}]`);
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
    // Objects and lists are not printed, as of Kubernetes 1.35 (kubernetes/kubernetes pull request 133832).
    return typeof value === 'object' ? invalidWithoutValue(at, message) : invalidValue(at, value, message);
  });
}
