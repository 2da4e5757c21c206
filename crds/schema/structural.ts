import { z } from 'zod';
import type { StructuralSchema } from './apiextensions.ts';

type Raw = Readonly<Record<string, unknown>>;

/** JSON schema keywords that are copied unchanged, in addition to the x-kubernetes-* extensions. */
const copied =
  'type description format nullable default enum required minimum maximum minLength maxLength pattern minItems maxItems'.split(
    ' ',
  );
const understood = new Set([...copied, 'properties', 'items', 'additionalProperties', 'propertyNames', '$schema']);

/**
 * Converts a zod schema to a structural OpenAPI schema, as required by apiextensions.k8s.io/v1.
 * @throws if a zod check has no OpenAPI equivalent, since the API server would then admit invalid objects. The error
 *   lists the paths of all affected fields.
 */
export function toStructural(schema: z.ZodType): StructuralSchema {
  const problems: string[] = [];
  /**
   * The paths of fields that have a zod refinement, and so must also have a CEL rule. A path is removed from this set
   * once the field's CEL rule is found.
   */
  const refined = new Set<string>();
  const raw = z.toJSONSchema(schema, {
    target: 'openapi-3.0',
    io: 'input',
    reused: 'inline',
    override: ({ zodSchema, path }) => {
      for (const { _zod } of zodSchema._zod.def.checks ?? []) {
        const { check, pattern } = _zod.def as { check: string; pattern?: RegExp };
        if (check === 'custom') refined.add(pathText(path));
        if (/[^u]/.test(pattern?.flags ?? '')) problems.push(`${at(pathText(path))} has a pattern with flags`);
      }
    },
  });
  const convert = (node: Raw, path: string): StructuralSchema => {
    if ('x-kubernetes-validations' in node) refined.delete(path);
    const extensions = Object.keys(node).filter((key) => key.startsWith('x-kubernetes-'));
    const kept = [...copied, ...extensions].filter((key) => node[key] !== undefined);
    const out = withFormat(Object.fromEntries(kept.map((key) => [key, node[key]])));
    if (out['x-kubernetes-int-or-string'] === true) return { anyOf: [{ type: 'integer' }, { type: 'string' }], ...out };
    const unknown = Object.keys(node).filter((key) => !understood.has(key) && !extensions.includes(key));
    problems.push(
      ...unknown.map((key) => `${at(path)} uses ${key}, which CRDs or the embedded API server do not support`),
    );
    const fields = Object.entries((node['properties'] ?? {}) as Record<string, Raw>);
    const others = node['additionalProperties'] as Raw | boolean | undefined;
    const isOpen = others === true || (typeof others === 'object' && Object.keys(others).length === 0);
    if (fields.length > 0) {
      const child = (name: string): string => (path === '' ? name : `${path}.${name}`);
      out.properties = Object.fromEntries(fields.map(([name, field]) => [name, convert(field, child(name))]));
    }
    if (node['items'] !== undefined) out.items = convert(node['items'] as Raw, `${path}[]`);
    if (isOpen) out['x-kubernetes-preserve-unknown-fields'] = true;
    else if (typeof others === 'object') out.additionalProperties = convert(others, `${path}[*]`);
    if (out.type === undefined && !isOpen) problems.push(`${at(path)} has no type`);
    if (/\(\?<?[=!]/.test(out.pattern ?? '')) problems.push(`${at(path)} has a pattern with lookaround`);
    return out;
  };
  const structural = convert(raw, '');
  problems.push(
    ...[...refined].map((path) => `${at(path)} has a refinement without a matching CEL rule; add it with withRules`),
  );
  if (problems.length > 0) throw new Error(`the schema cannot be converted to a CRD: ${problems.join('; ')}`);
  return structural;
}

const at = (path: string): string => (path === '' ? 'the root' : path);

/** Converts a JSON schema path to a field path such as `spec.containers[].name`. */
function pathText(path: readonly (string | number)[]): string {
  let text = '';
  for (let i = 0; i < path.length; i++) {
    if (path[i] === 'properties') text += `${text === '' ? '' : '.'}${path[++i]}`;
    else if (path[i] === 'items') text += '[]';
    else if (path[i] === 'additionalProperties') text += '[*]';
  }
  return text;
}

/** Sets Kubernetes' integer formats and removes the implicit bounds and patterns that zod adds. */
function withFormat(schema: StructuralSchema): StructuralSchema {
  const out = { ...schema };
  const max = Number.MAX_SAFE_INTEGER;
  if (schema.type === 'integer') {
    out.format = Math.abs(schema.maximum ?? max) > 2 ** 31 - 1 ? 'int64' : 'int32';
    if (schema.minimum === -max) delete out.minimum;
    if (schema.maximum === max) delete out.maximum;
  }
  if (schema.format === 'date-time') delete out.pattern;
  return out;
}
