import { nearest } from '@hayate/crds/nearest.ts';
import { isObject } from '@hayate/crds/object-meta.ts';
import { z } from 'zod';
import { textOf } from '../errors/program-error.ts';

/** Validates `value` and returns one message per problem. Each message starts with `root` and the option's path. */
export function optionProblems(schema: z.ZodType, value: unknown, ...root: string[]): string[] {
  const issues = schema.safeParse(value).error?.issues ?? [];
  return issues.map(({ path, message }) => `${[...root, ...path].join('.')} ${message}`.trim());
}

/** Returns zod parameters that produce the error message "must be <expected>, not <input>". */
export const mustBe = (expected: string) => ({
  error: ({ input }: { input?: unknown }) => `must be ${expected}, not ${textOf(input)}`,
});

/**
 * Builds a schema from a predicate. If the predicate fails, zod still runs the refinements of the enclosing object.
 * With `z.custom`, zod would skip them.
 */
export const matching = (accepts: (value: unknown) => boolean, error: Parameters<z.ZodType['refine']>[1]) =>
  z.unknown().refine(accepts, error);
export const callable = (message: string) => matching((value) => typeof value === 'function', message);
export const nonNegative = z.number(mustBe('a number of at least 0')).min(0);
export const integer = (min: number) =>
  matching((value) => Number.isInteger(value) && Number(value) >= min, mustBe(`an integer of at least ${min}`));

/** Makes zod run an object's refinement even if a field is invalid, so that all problems are reported at once. */
export const always = { when: ({ value }: { value: unknown }) => isObject(value) };

/** Validates a value with the schema that `choose` returns. Unlike `z.union`, it reports only that schema's issues. */
export const select = (choose: (value: unknown) => z.ZodType) =>
  z.unknown().superRefine((value, context) => {
    for (const { path, message } of choose(value).safeParse(value).error?.issues ?? [])
      context.addIssue({ code: 'custom', path, message });
  });

/** Like `z.strictObject`, but reports each unknown key with a hint: `advice(key)`, or the most similar known key. */
export function options<Shape extends z.ZodRawShape>(
  shape: Shape,
  { subject = '', advice }: { subject?: string; advice?: (key: string) => string | undefined } = {},
) {
  const known = Object.keys(shape);
  return z.looseObject(shape, mustBe(`{ ${known.join(', ')} }`)).superRefine((given, context) => {
    for (const [key, value] of Object.entries(given)) {
      if (value === undefined || known.includes(key)) continue;
      const suggestion = nearest(key, known);
      const hint =
        advice?.(key) ?? (suggestion === undefined ? `it has ${known.join(', ')}` : `did you mean ${suggestion}?`);
      context.addIssue({ code: 'custom', message: `${subject} has no option ${key}; ${hint}`.trim() });
    }
  }, always);
}

export const didYouMean = (name: string | undefined) => (name === undefined ? '' : `; did you mean ${name}?`);
