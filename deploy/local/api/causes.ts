import type { StatusCause as Cause } from './errors.ts';

/** Bounds the causes in one response: an object can have a million errors, each as long as the object. */
const maxCauses = 100;
const maxCharacters = 1_000_000;
const maxPrinted = 10_000;

/** Takes causes up to the limits, which stops validation early. Appends a marker if the list was truncated. */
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

/**
 * Formats a value as kube-apiserver does, truncating very long ones.
 * Source: ErrorBody in apimachinery's util/validation/field.
 */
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

/** A value outside its enum. */
export function unsupportedValue(field: string, value: unknown, supported: readonly unknown[]): Cause {
  const list = supported.map((s) => JSON.stringify(typeof s === 'string' ? s : JSON.stringify(s))).join(', ');
  return {
    reason: 'FieldValueNotSupported',
    message: `Unsupported value: ${printed(value)}: supported values: ${list}`,
    field,
  };
}

/** Like kube-apiserver, the message says bytes although the limit counts characters. */
export function tooLong(field: string, max: number): Cause {
  return {
    reason: 'FieldValueTooLong',
    message: `Too long: may not be more than ${max} ${max === 1 ? 'byte' : 'bytes'}`,
    field,
  };
}

/** A list or a map with too many entries. */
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

/** Returns the "rules were not checked" cause if schema errors block CEL validation, otherwise undefined. */
export function rulesNotChecked(causes: readonly Cause[]): Cause | undefined {
  if (!causes.some((cause) => blocking.has(cause.reason))) return undefined;
  const detail =
    'some validation rules were not checked because the object was invalid; correct the existing errors to complete validation';
  return invalidValue('<nil>', null, detail);
}
