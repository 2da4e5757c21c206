import { types } from 'node:util';
import { endOfString, parseBoundedJson } from '../../io/json.ts';

/*
 * Chat templates are written for Python, so they must see, compare and print values as Python does. Most values are
 * represented as `JSON.parse` returns them. The table lists the exceptions, which all survive a structured clone:
 *
 *   JSON               Python             here
 *   1.0                float              a Number object
 *   9007199254740993   int                a bigint
 *   {"b": 0, "1": 0}   dict               a Map, because an object lists integer keys first
 *                      Jinja's Undefined  undefined
 */

export class Tuple extends Array<unknown> {}
/** The type of Jinja's `namespace()` objects and of Jinja's `loop` variable. */
export class Namespace extends Map<unknown, unknown> {}
export type Dict = Readonly<Record<string, unknown>> | Map<unknown, unknown>;

const isBoxed = (value: unknown) => typeof value === 'object' && types.isNumberObject(value);
export const float = (value: number): unknown => (Number.isSafeInteger(value) ? Object(value) : value);
export const unboxed = (value: unknown): unknown => (isBoxed(value) ? Number(value) : value);

export function typeOf(value: unknown) {
  if (typeof value === 'string') return 'str';
  if (value === undefined) return 'Undefined';
  if (value === null) return 'NoneType';
  if (typeof value === 'boolean') return 'bool';
  if (typeof value === 'bigint' || Number.isSafeInteger(value)) return 'int';
  if (typeof value === 'number' || isBoxed(value)) return 'float';
  if (typeof value === 'function') return 'function';
  if (Array.isArray(value)) return value instanceof Tuple ? 'tuple' : 'list';
  return value instanceof Namespace ? 'Namespace' : 'dict';
}

export const isDict = (value: unknown): value is Dict => typeOf(value) === 'dict';
export const isNumber = (value: unknown) => ['int', 'float', 'bool'].includes(typeOf(value));
export const entriesOf = (dict: Dict): [unknown, unknown][] =>
  scanned(dict instanceof Map ? [...dict] : Object.entries(dict));

export function valueAt(dict: Dict, key: unknown): unknown {
  if (dict instanceof Map) return dict.get(scanned(key));
  return typeof key === 'string' && Object.hasOwn(dict, scanned(key)) ? dict[key] : undefined;
}

/** Templates are untrusted. These constants limit the work of one rendering and the size of the values it builds. */
const maxSteps = 10_000_000;
const elementsPerStep = 32;
const maxTextLength = 1 << 25;
/** The limit of `range` in Jinja's sandbox. */
export const maxListLength = 100_000;
let stepsLeft = Infinity;

export function withStepLimit(render: () => string): string {
  stepsLeft = maxSteps;
  try {
    return render();
  } finally {
    stepsLeft = Infinity;
  }
}

export function countStep(steps = 1): void {
  stepsLeft -= steps;
  if (stepsLeft < 0) throw new RangeError(`it takes more than ${maxSteps} steps`);
}

/** Charges the cost of iterating over a string or list to the `maxSteps` limit. Returns `value` unchanged. */
export function scanned<Value>(value: Value): Value {
  if (typeof value === 'string' || Array.isArray(value)) countStep(value.length / elementsPerStep);
  return value;
}

export function checkLength(length: number, kind: 'str' | 'list'): void {
  if (length > (kind === 'str' ? maxTextLength : maxListLength))
    throw new RangeError('it builds a value that is too large');
}

/** Joins the items. Checks the length limit after each item, because a list can repeat one long text many times. */
export function join<Item>(items: readonly Item[], separator: string, textOf: (item: Item) => string): string {
  let text = '';
  for (const [at, item] of items.entries()) {
    countStep();
    text += (at > 0 ? separator : '') + textOf(item);
    checkLength(text.length, 'str');
  }
  return text;
}

export function isTrue(value: unknown): boolean {
  if (typeof value !== 'object' || value === null) return Boolean(value);
  if (Array.isArray(value)) return value.length > 0;
  return isDict(value) ? entriesOf(value).length > 0 : unboxed(value) !== 0;
}

export function itemsOf(value: unknown): readonly unknown[] {
  scanned(value);
  if (Array.isArray(value)) return value;
  if (value === undefined) return [];
  if (typeof value === 'string') return Array.from(value);
  if (isDict(value)) return entriesOf(value).map(([key]) => key);
  throw new TypeError(`${typeOf(value)} is not iterable`);
}

export function equals(a: unknown, b: unknown): boolean {
  countStep();
  if (typeof a === 'string') return typeof b === 'string' && a.length === b.length && scanned(a) === b;
  if (a === b) return true;
  if (isNumber(a) && isNumber(b)) return compare(a, b) === 0;
  if (typeOf(a) !== typeOf(b)) return false;
  if (Array.isArray(a) && Array.isArray(b)) return a.length === b.length && a.every((each, at) => equals(each, b[at]));
  if (!isDict(a) || !isDict(b)) return false;
  const entries = entriesOf(a);
  return entries.length === entriesOf(b).length && entries.every(([key, each]) => equals(each, valueAt(b, key)));
}

/** Negative if `a < b`. Texts are ordered by code point. */
export function compare(a: unknown, b: unknown): number {
  countStep();
  if (isNumber(a) && isNumber(b)) return Number((a as number) > (b as number)) - Number((a as number) < (b as number));
  if (typeof a === 'string' && typeof b === 'string')
    return Buffer.compare(Buffer.from(scanned(a)), Buffer.from(scanned(b)));
  if (!Array.isArray(a) || !Array.isArray(b) || typeOf(a) !== typeOf(b))
    throw new TypeError(`cannot order ${typeOf(a)} and ${typeOf(b)}`);
  const at = a.findIndex((each, index) => index < b.length && !equals(each, b[index]));
  return at < 0 ? a.length - b.length : compare(a[at], b[at]);
}

export function contains(container: unknown, item: unknown): boolean {
  const isHashable = !isDict(item) && typeOf(item) !== 'list';
  if (isDict(container) && isHashable) return valueAt(container, item) !== undefined;
  if (typeof container === 'string' && typeof item === 'string') return scanned(container).includes(item);
  if (Array.isArray(container) || container === undefined) return itemsOf(container).some((each) => equals(each, item));
  throw new TypeError(`cannot search for ${typeOf(item)} in ${typeOf(container)}`);
}

/** Python's white space characters. Unlike in JavaScript, they include U+001C to U+001F and U+0085, but not U+FEFF. */
export const whiteSpace =
  '\t\n\v\f\r\x1c\x1d\x1e\x1f \x85\xa0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007\u2008\u2009\u200a\u2028\u2029\u202f\u205f\u3000';

export function strip(text: string, characters = whiteSpace, side?: 'left' | 'right'): string {
  const all = Array.from(characters);
  const lengthIf = (matches: (character: string) => boolean) => scanned(all).find(matches)?.length ?? 0;
  let start = 0;
  let end = text.length;
  for (let length = Number(side !== 'right'); length > 0; start += length)
    length = lengthIf((character) => text.startsWith(character, start));
  for (let length = Number(side !== 'left'); length > 0 && start < end; end -= length)
    length = lengthIf((character) => text.endsWith(character, end));
  return text.slice(start, end);
}

export function str(value: unknown): string {
  if (value === undefined) return '';
  return typeof value === 'string' ? value : repr(value);
}

function repr(value: unknown): string {
  const type = typeOf(value);
  switch (type) {
    case 'str':
      return quoted(value as string);
    case 'Undefined':
      return type;
    case 'NoneType':
      return 'None';
    case 'bool':
      return value ? 'True' : 'False';
    case 'int':
      return String(value);
    case 'float':
      return floatText(Number(value));
    case 'list':
      return `[${join(value as unknown[], ', ', repr)}]`;
    case 'tuple':
      return `(${join(value as Tuple, ', ', repr)}${(value as Tuple).length === 1 ? ',' : ''})`;
    case 'dict':
      return `{${join(entriesOf(value as Dict), ', ', ([key, each]) => `${repr(key)}: ${repr(each)}`)}}`;
    case 'function':
    case 'Namespace':
      throw new TypeError(`it prints a ${type}`);
  }
}

function floatText(value: number): string {
  if (!Number.isFinite(value)) return String(value).replace('Infinity', 'inf').toLowerCase();
  if (Object.is(value, -0)) return '-0.0';
  const isFixed = value === 0 || (Math.abs(value) >= 1e-4 && Math.abs(value) < 1e16);
  if (isFixed) return Number.isInteger(value) ? `${value}.0` : String(value);
  return value.toExponential().replace(/(?<=e[+-])\d$/, '0$&');
}

const hex = (character: string, digits: number) => character.codePointAt(0)!.toString(16).padStart(digits, '0');
const escapes: Record<string, string> = { '\\': '\\\\', '\n': '\\n', '\r': '\\r', '\t': '\\t' };
const jsonEscapes: Record<string, string> = { ...escapes, '"': '\\"', '\b': '\\b', '\f': '\\f' };

function quoted(text: string): string {
  const escaped = scanned(text).replaceAll(/\\|(?! )[\p{C}\p{Z}]/gu, (character) => {
    if (character.length > 1) return `\\U${hex(character, 8)}`;
    return escapes[character] ?? (character > '\xff' ? `\\u${hex(character, 4)}` : `\\x${hex(character, 2)}`);
  });
  return text.includes("'") && !text.includes('"') ? `"${escaped}"` : `'${escaped.replaceAll("'", "\\'")}'`;
}

export interface JsonOptions {
  ensureAscii?: boolean;
  /** The indentation of one level. Default: everything is on one line. */
  indent?: string | undefined;
  separators?: readonly [item: string, key: string] | undefined;
  sortKeys?: boolean;
}

/** Like `json.dumps`, but `ensureAscii` is off by default, as in transformers. */
export function toJson(root: unknown, { ensureAscii, indent, separators, sortKeys }: JsonOptions = {}): string {
  const [comma, colon] = separators ?? [indent === undefined ? ', ' : ',', ': '];
  const special = ensureAscii ? /["\\]|[^ -~]/g : /["\\]|[^ -\uffff]/g;
  const dump = (value: unknown, lineStart: string): string => {
    if (typeof value === 'string')
      return `"${scanned(value).replace(special, (each) => jsonEscapes[each] ?? `\\u${hex(each, 4)}`)}"`;
    if (value === null || typeof value === 'boolean') return String(value);
    if (isNumber(value)) return repr(value).replace('inf', 'Infinity').replace('nan', 'NaN');
    const inner = lineStart + (indent ?? '');
    const listed = <Item>(items: readonly Item[], textOf: (item: Item) => string) =>
      items.length === 0 ? '' : inner + join(items, comma + inner, textOf) + lineStart;
    if (Array.isArray(value)) return `[${listed(value, (each) => dump(each, inner))}]`;
    if (!isDict(value)) throw new TypeError(`${typeOf(value)} cannot be written as JSON`);
    const entries = entriesOf(value);
    if (sortKeys) entries.sort(([a], [b]) => compare(a, b));
    const keyText = (key: unknown) => dump(typeof key === 'string' ? key : dump(key, ''), '');
    return `{${listed(entries, ([key, each]) => keyText(key) + colon + dump(each, inner))}}`;
  };
  return dump(root, indent === undefined ? '' : '\n');
}

/** Matches JSON that `JSON.parse` may read lossily, such as `1.0` or huge integers. A false positive is harmless. */
const mayLose = /\.0+(?!\d)|\d[eE]|\d{16}|"\d+"\s*:|\\u003\d/;
/** The most digits that Python's `int` parses. */
const maxDigits = 4300;

/** Like `json.loads`. Throws the errors of {@link parseBoundedJson}. */
export function fromJson(text: string, maxValues?: number): unknown {
  const plain = parseBoundedJson(text, maxValues);
  if (!mayLose.test(text)) return plain;
  // The JSON was validated above, so the scanner can skip commas and colons like white space.
  const tokens = /["[\]{}]|[\w.+-]+/g;
  const end = Symbol('the end of a list or an object');
  const read = (): unknown => {
    const { 0: token, index } = tokens.exec(text)!;
    if (token === ']' || token === '}') return end;
    if (token === '"') {
      tokens.lastIndex = endOfString(text, index) + 1;
      return JSON.parse(text.slice(index, tokens.lastIndex));
    }
    if (token !== '[' && token !== '{') return scalarOf(token);
    const items: unknown[] = [];
    for (let item = read(); item !== end; item = read()) items.push(token === '[' ? item : [item, read()]);
    if (token === '[') return items;
    const ordered = new Map(items as [string, unknown][]);
    const object = Object.fromEntries(ordered);
    return equals(Object.keys(object), [...ordered.keys()]) ? object : ordered;
  };
  return read();
}

function scalarOf(token: string): unknown {
  const value: unknown = JSON.parse(token);
  if (typeof value !== 'number') return value;
  if (/[.e]/i.test(token)) return float(value);
  if (token.length > maxDigits) throw new RangeError(`its JSON has an integer of more than ${maxDigits} digits`);
  return Number.isSafeInteger(value) ? value + 0 : BigInt(token);
}
