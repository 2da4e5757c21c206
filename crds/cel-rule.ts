import type { z } from 'zod';

export interface CelRule {
  rule: string;
  message: string;
  /** The field that the error points to, such as `.training.steps`. The path is relative to the validated value. */
  fieldPath?: string;
}

export interface Rule<Value> extends CelRule {
  /** The same check as `rule`, in TypeScript. Unset if `rule` reads `oldSelf`, which only an API server has. */
  holds?: (value: Value) => boolean;
  /** A schema of the fields that `holds` uses. If set, `holds` runs whenever these particular fields are valid. */
  reads?: z.ZodType;
}

/** Adds rules to a schema twice: as zod refinements, and as `x-kubernetes-validations` for the CRD. */
export function withRules<Schema extends z.ZodType>(schema: Schema, ...rules: Rule<z.output<Schema>>[]): Schema {
  let refined = schema;
  for (const { holds, reads, message, fieldPath = '' } of rules) {
    if (holds === undefined) continue;
    const path = fieldPath.split('.').slice(1);
    refined = refined.refine(holds, { message, path, when: reads && (({ value }) => reads.safeParse(value).success) });
  }
  const forCrd = rules.map(({ rule, message, fieldPath }) => ({ rule, message, ...(fieldPath && { fieldPath }) }));
  return refined.meta({ 'x-kubernetes-validations': forCrd });
}
