import { type CelInput, celEnv, isCelError, parse, plan } from '@bufbuild/cel';
import type { StructuralSchema } from '@hayate/crds/schema/apiextensions.ts';
import { fieldSchema } from '@hayate/crds/schema/prune.ts';
import { isObject } from '../kinds/object.ts';

/** CEL's reserved words, which must be escaped in field names. Source: apiserver's cel.Escape. */
const reserved = new Set(
  'true false null in as break const continue else for function if import let loop package namespace return var void while'.split(
    ' ',
  ),
);

/** Escapes a field name into a CEL identifier. */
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
