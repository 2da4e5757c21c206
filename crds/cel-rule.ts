import type { z } from 'zod';

/** A CEL validation rule of the CRD. `message` is shown to the user if the rule fails. */
export interface CelRule {
  rule: string;
  message: string;
  /** Relative to the value that has the rule, such as `.training.steps`. */
  fieldPath?: string;
}

export interface Rule<Value> extends CelRule {
  /** `rule` in TypeScript. Unset for a transition rule, which only an API server can check. */
  holds?: (value: Value) => boolean;
  /** The fields that `holds` reads. If they are valid, the rule is checked even if other fields are invalid. */
  reads?: z.ZodType;
}

/** Adds rules to a schema, both as refinements and for the CRD. */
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
