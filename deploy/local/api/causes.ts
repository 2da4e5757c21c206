import type { StatusCause as Cause } from './errors.ts';

/** Limits for the problems listed in one answer, since an object can have a million of them, each as long as the object. */
const maxCauses = 100;
const maxCharacters = 1_000_000;
const maxPrinted = 10_000;

/** The first problems, and a last entry that says if there are more. Checking stops there. */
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
 * Value of a cause as the server prints it: texts quoted, null bare. A very long one is cut.
 * Source: ErrorBody in apimachinery's util/validation/field.
 */
function printed(value: unknown): string {
  const text = JSON.stringify(value) ?? 'null';
  return text.length > maxPrinted ? `${text.slice(0, maxPrinted)}…` : text;
}

/** A value that breaks a rule; `detail` says which. */
export function invalidValue(field: string, value: unknown, detail: string): Cause {
  return { reason: 'FieldValueInvalid', message: `Invalid value: ${printed(value)}: ${detail}`, field };
}

/** The same, for values too large to print. */
export function invalidWithoutValue(field: string, detail: string): Cause {
  return { reason: 'FieldValueInvalid', message: `Invalid value: ${detail}`, field };
}

/** A value of another type: `actual` is what the server calls it. */
export function wrongType(field: string, wanted: string, actual: string): Cause {
  const detail = `${field} in body must be of type ${wanted}: ${printed(actual)}`;
  return { reason: 'FieldValueTypeInvalid', message: `Invalid value: ${printed(actual)}: ${detail}`, field };
}

/** A field that is missing. */
export function requiredValue(field: string, detail = ''): Cause {
  return { reason: 'FieldValueRequired', message: `Required value${detail === '' ? '' : `: ${detail}`}`, field };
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

/** A text that is too long; the server says bytes and counts characters. */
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

/** Two items of a set or a map that are the same. */
export function duplicateValue(field: string, value: unknown): Cause {
  return { reason: 'FieldValueDuplicate', message: `Duplicate value: ${printed(value)}`, field };
}

/** A value that is not allowed in these circumstances. */
export function forbiddenValue(field: string, detail: string): Cause {
  return { reason: 'FieldValueForbidden', message: `Forbidden: ${detail}`, field };
}

const blocking = new Set([
  'FieldValueNotSupported',
  'FieldValueRequired',
  'FieldValueTooLong',
  'FieldValueTooMany',
  'FieldValueTypeInvalid',
]);

/** A cause that says that CEL rules were not checked, since other causes may have made them fail. Undefined if they can be checked. */
export function rulesNotChecked(causes: readonly Cause[]): Cause | undefined {
  if (!causes.some((cause) => blocking.has(cause.reason))) return undefined;
  const detail =
    'some validation rules were not checked because the object was invalid; correct the existing errors to complete validation';
  return invalidValue('<nil>', null, detail);
}
