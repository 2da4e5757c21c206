import type { StatusCause as Cause } from './errors.ts';

/** Limits on the validation errors in one response. An object can have a million errors, and each can be very long. */
const maxCauses = 100;
const maxCharacters = 1_000_000;
const maxPrinted = 10_000;

/** Collects validation errors. If a limit is exceeded, stops and appends an error that says there are more problems. */
export function firstCauses(causes: Iterable<Cause>): Cause[] {
  const first: Cause[] = [];
  let characters = 0;
  for (const cause of causes) {
    characters += cause.message.length + cause.field.length;
    if (first.length >= maxCauses || characters > maxCharacters) {
      return [...first, invalidWithoutValue('<nil>', 'there are more problems than are named here')];
    }
    first.push(cause);
  }
  return first;
}

/** Formats a value like `ErrorBody` in apimachinery's util/validation/field, but truncates a very long value. */
function printed(value: unknown): string {
  const text = JSON.stringify(value) ?? 'null';
  return text.length > maxPrinted ? `${text.slice(0, maxPrinted)}…` : text;
}

export function invalidValue(field: string, value: unknown, detail: string): Cause {
  return { reason: 'FieldValueInvalid', message: `Invalid value: ${printed(value)}: ${detail}`, field };
}

/** Like {@link invalidValue}, for values too large to print. */
export function invalidWithoutValue(field: string, detail: string): Cause {
  return { reason: 'FieldValueInvalid', message: `Invalid value: ${detail}`, field };
}

/** `actual` is the OpenAPI name of the value's type. */
export function wrongType(field: string, wanted: string, actual: string): Cause {
  const detail = `${field} in body must be of type ${wanted}: ${printed(actual)}`;
  return { reason: 'FieldValueTypeInvalid', message: `Invalid value: ${printed(actual)}: ${detail}`, field };
}

export function requiredValue(field: string): Cause {
  return { reason: 'FieldValueRequired', message: 'Required value', field };
}

export function unsupportedValue(field: string, value: unknown, supported: readonly unknown[]): Cause {
  const list = supported.map((s) => JSON.stringify(typeof s === 'string' ? s : JSON.stringify(s))).join(', ');
  return {
    reason: 'FieldValueNotSupported',
    message: `Unsupported value: ${printed(value)}: supported values: ${list}`,
    field,
  };
}

/** The limit counts characters. The message still says "bytes", to match the message of kube-apiserver. */
export function tooLong(field: string, max: number): Cause {
  return {
    reason: 'FieldValueTooLong',
    message: `Too long: may not be more than ${max} ${max === 1 ? 'byte' : 'bytes'}`,
    field,
  };
}

export function tooMany(field: string, actual: number, max: number): Cause {
  const message = `Too many: ${actual}: must have at most ${max} ${max === 1 ? 'item' : 'items'}`;
  return { reason: 'FieldValueTooMany', message, field };
}

export function duplicateValue(field: string, value: unknown): Cause {
  return { reason: 'FieldValueDuplicate', message: `Duplicate value: ${printed(value)}`, field };
}

const blocking = new Set([
  'FieldValueNotSupported',
  'FieldValueRequired',
  'FieldValueTooLong',
  'FieldValueTooMany',
  'FieldValueTypeInvalid',
]);

/** If a schema error prevents the CEL rules from running, returns the cause that says so. Otherwise undefined. */
export function rulesNotChecked(causes: readonly Cause[]): Cause | undefined {
  if (!causes.some((cause) => blocking.has(cause.reason))) return undefined;
  const detail =
    'some validation rules were not checked because the object was invalid; correct the existing errors to complete validation';
  return invalidValue('<nil>', null, detail);
}
