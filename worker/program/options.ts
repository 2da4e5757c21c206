import { nearest } from '@hayate/crds/nearest.ts';
import { isObject } from '@hayate/crds/object-meta.ts';
import { z } from 'zod';
import { textOf } from '../errors/program-error.ts';

/** One message per issue of `value`: the option's path from `root`, followed by the schema's message. */
export function optionProblems(schema: z.ZodType, value: unknown, ...root: string[]): string[] {
  const issues = schema.safeParse(value).error?.issues ?? [];
  return issues.map(({ path, message }) => `${[...root, ...path].join('.')} ${message}`.trim());
}

/** zod error parameter for "must be `expected`, not …". */
export const mustBe = (expected: string) => ({
  error: ({ input }: { input?: unknown }) => `must be ${expected}, not ${textOf(input)}`,
});

/**
 * A schema from a predicate. Uses a refinement, because a failed `z.custom` or `z.int` makes zod skip the checks of the
 * enclosing object.
 */
export const matching = (accepts: (value: unknown) => boolean, error: Parameters<z.ZodType['refine']>[1]) =>
  z.unknown().refine(accepts, error);
export const callable = (message: string) => matching((value) => typeof value === 'function', message);
export const nonNegative = z.number(mustBe('a number of at least 0')).min(0);
export const integer = (min: number) =>
  matching((value) => Number.isInteger(value) && Number(value) >= min, mustBe(`an integer of at least ${min}`));

/** Runs an object's refinement even if a field is invalid, so that all problems are reported at once. */
export const always = { when: ({ value }: { value: unknown }) => isObject(value) };

/** A union that validates with the schema that `choose` returns. `z.union` would report the issues of all branches. */
export const select = (choose: (value: unknown) => z.ZodType) =>
  z.unknown().superRefine((value, context) => {
    for (const { path, message } of choose(value).safeParse(value).error?.issues ?? [])
      context.addIssue({ code: 'custom', path, message });
  });

/** Like `z.strictObject`, with one issue per unknown key and a hint: `advice` for that key, or the nearest key. */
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
