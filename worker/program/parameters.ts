import { nearest } from '@hayate/crds/nearest.ts';
import type { TrainingProgram } from './define.ts';
import { ConfigurationError, callProgram } from './program-error.ts';

/**
 * Parses training.parameters with the program's schema. Throws a {@link ConfigurationError} that lists all problems.
 */
export function parseParameters(program: TrainingProgram, given: Readonly<Record<string, unknown>>): unknown {
  const schema = program.parameters;
  if (schema === undefined) return given;
  const parsed = callProgram('parameters', () => schema.safeParse(ownOnly(given)));
  const problems = unknownKeys(schema, given);
  for (const { path, message } of parsed.error?.issues ?? []) {
    problems.push(`${['training.parameters', ...path.map(String)].join('.')}: ${message}`);
  }
  if (problems.length > 0) throw new ConfigurationError(problems);
  return parsed.data;
}

/** Deep copy with null prototypes. Otherwise a schema would mistake `constructor` for a parameter. */
function ownOnly(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(ownOnly);
  if (typeof value !== 'object' || value === null) return value;
  const copy = Object.create(null) as Record<string, unknown>;
  for (const [key, inner] of Object.entries(value)) copy[key] = ownOnly(inner);
  return copy;
}

/** One message per unknown key, since the schema would drop them silently. */
function unknownKeys(schema: object, given: Readonly<Record<string, unknown>>): string[] {
  const { shape, def } = schema as { shape?: unknown; def?: { catchall?: unknown } };
  if (typeof shape !== 'object' || shape === null || def?.catchall !== undefined) return [];
  const known = Object.keys(shape);
  return Object.keys(given).flatMap((key) => {
    if (known.includes(key)) return [];
    const suggestion = nearest(key, known);
    const hint = suggestion === undefined ? `it has ${known.join(', ') || 'none'}` : `did you mean ${suggestion}?`;
    return [`training.parameters.${key}: the program has no such parameter; ${hint}`];
  });
}
