import { quotation } from '@hayate/crds/quotation.ts';
import {
  checkLength,
  compare,
  contains,
  countStep,
  type Dict,
  entriesOf,
  equals,
  float,
  isDict,
  isNumber,
  isTrue,
  itemsOf,
  join,
  maxListLength,
  Namespace,
  scanned,
  str,
  strip,
  Tuple,
  toJson,
  typeOf,
  valueAt,
  whiteSpace,
} from '../files/python-values.ts';

/* The Jinja operators, methods, filters, tests and globals that chat templates use. Other names throw an error. */

export type Keywords = ReadonlyMap<string, unknown>;
export type Callable = (positional: readonly unknown[], keywords: Keywords) => unknown;
type Method<Self> = (self: Self, positional: readonly unknown[], keywords: Keywords) => unknown;

const table = <Entry>(entries: Record<string, Entry>) => new Map(Object.entries(entries));

export function lookUp<Entry>(entries: ReadonlyMap<string, Entry>, kind: string, name: unknown): Entry {
  const entry = entries.get(name as string);
  if (entry === undefined) throw new Error(`the ${kind} ${str(name)} is not supported`);
  return entry;
}

/** Wraps `body` as a Python method. `names` lists its parameters, which can be passed by position or by keyword. */
function taking<Self>(names: string, body: (self: Self, ...values: unknown[]) => unknown): Method<Self> {
  const all = names.split(' ').filter((name) => name !== '');
  return (self, positional, keywords) => {
    const unknown = keywords.keys().find((name) => !all.includes(name));
    if (unknown !== undefined || positional.length > all.length)
      throw new TypeError(`the argument ${unknown ?? all.length + 1} is not supported`);
    return body(self, ...all.map((name, at) => (at < positional.length ? positional[at] : keywords.get(name))));
  };
}

function asText(value: unknown): string {
  if (typeof value !== 'string') throw new TypeError(`expected str, but found ${typeOf(value)}`);
  return scanned(value);
}

function asDict(value: unknown): Dict {
  if (!isDict(value)) throw new TypeError(`expected dict, but found ${typeOf(value)}`);
  return value;
}

function asInteger(value: unknown): number {
  if (!['int', 'bool'].includes(typeOf(value))) throw new TypeError(`expected int, but found ${typeOf(value)}`);
  return Number(value);
}

function arithmetic(operator: string, compute: (a: number, b: number) => number) {
  return (a: unknown, b: unknown): unknown => {
    if (!isNumber(a) || !isNumber(b)) throw new TypeError(`cannot compute ${typeOf(a)} ${operator} ${typeOf(b)}`);
    const result = compute(Number(a), Number(b));
    const divides = operator === '/' || (operator === '**' && Number(b) < 0);
    const isFloat = divides || typeOf(a) === 'float' || typeOf(b) === 'float';
    if (!Number.isFinite(result) || (!isFloat && Math.abs(result) > Number.MAX_SAFE_INTEGER))
      throw new RangeError(`the result of ${operator} is out of range${quotation(`${str(a)} ${operator} ${str(b)}`)}`);
    return isFloat ? float(result) : result + 0;
  };
}

const add = arithmetic('+', (a, b) => a + b);
const multiply = arithmetic('*', (a, b) => a * b);

export const withSign = (sign: string, value: unknown) => multiply(value, sign === '-' ? -1 : 1);
const isRepeatable = (value: unknown) => typeof value === 'string' || Array.isArray(value);

function sequenceLike(like: string | unknown[], items: unknown[]): unknown {
  if (typeof like === 'string') return items.join('');
  return like instanceof Tuple ? Tuple.from(items) : items;
}

function repeat(items: string | unknown[], times: unknown): unknown {
  const count = Math.max(0, asInteger(times));
  if (items.length === 0) return items;
  checkLength(items.length * count, typeof items === 'string' ? 'str' : 'list');
  if (typeof items === 'string') return items.repeat(count);
  return sequenceLike(items, scanned(Array<unknown>(count).fill(items).flat()));
}

/** Python's `%` operator. The result has the sign of `b`, even if the result is zero. */
function modulo(a: number, b: number): number {
  const rest = a % b;
  if (rest === 0) return b < 0 ? -0 : 0;
  return Math.sign(rest) === Math.sign(b) ? rest : rest + b;
}

export const operators = table<(a: unknown, b: unknown) => unknown>({
  '==': equals,
  '!=': (a, b) => !equals(a, b),
  '<': (a, b) => compare(a, b) < 0,
  '<=': (a, b) => compare(a, b) <= 0,
  '>': (a, b) => compare(a, b) > 0,
  '>=': (a, b) => compare(a, b) >= 0,
  in: (a, b) => contains(b, a),
  'not in': (a, b) => !contains(b, a),
  '~': (a, b) => str(a) + str(b),
  '+': (a, b) => {
    if (typeof a === 'string' && typeof b === 'string') return a + b;
    return Array.isArray(a) && typeOf(a) === typeOf(b) ? scanned(a.concat(b)) : add(a, b);
  },
  '*': (a, b) => {
    if (isRepeatable(a)) return repeat(a, b);
    return isRepeatable(b) ? repeat(b, a) : multiply(a, b);
  },
  '-': arithmetic('-', (a, b) => a - b),
  '/': arithmetic('/', (a, b) => a / b),
  '//': arithmetic('//', (a, b) => Math.floor(a / b)),
  '%': arithmetic('%', modulo),
  '**': arithmetic('**', (a, b) => a ** b),
});

export function slice(value: unknown, start: unknown, stop: unknown, givenStep: unknown): unknown {
  if (typeof value !== 'string' && !Array.isArray(value)) throw new TypeError(`cannot slice ${typeOf(value)}`);
  const items = itemsOf(value);
  const step = asInteger(givenStep ?? 1);
  const lowest = step > 0 ? 0 : -1;
  const highest = lowest + items.length;
  const clamp = (index: number) => Math.min(highest, Math.max(lowest, index < 0 ? index + items.length : index));
  const first = clamp(asInteger(start ?? (step > 0 ? 0 : items.length)));
  const end = clamp(asInteger(stop ?? (step > 0 ? items.length : -items.length - 1)));
  if (step === 0) throw new RangeError('the step of a slice is 0');
  const length = Math.max(0, Math.ceil((end - first) / step));
  countStep(length);
  const result = Array.from({ length }, (_, at) => items[first + at * step]);
  return sequenceLike(value, result);
}

function split(text: string, separator: unknown, maxSplits: unknown): string[] {
  const limit = asInteger(maxSplits ?? -1);
  if (separator === '') throw new RangeError('the separator is empty');
  if (separator !== undefined && separator !== null) {
    const parts = text.split(asText(separator));
    if (limit >= 0 && parts.length > limit) parts.push(parts.splice(limit).join(asText(separator)));
    return parts;
  }
  const words = [...text.matchAll(new RegExp(`[^${whiteSpace}]+`, 'g'))];
  const kept = limit < 0 ? words : words.slice(0, limit + 1);
  return kept.map(({ 0: word, index }, at) => (at === limit ? text.slice(index) : word));
}

function replace(text: string, old: unknown, replacement: unknown, count: unknown): string {
  const limit = asInteger(count ?? -1);
  const parts = old === '' ? ['', ...itemsOf(text), ''] : text.split(asText(old));
  if (limit >= 0 && parts.length > limit) parts.push(parts.splice(limit).join(asText(old)));
  return join(parts, asText(replacement), str);
}

const capitalize = (text: string) => text.toLowerCase().replace(/^./su, (first) => first.toUpperCase());
const stripping = (side?: 'left' | 'right') =>
  taking('chars', (text: string, characters) => strip(text, asText(characters ?? whiteSpace), side));
const textsOf = (given: unknown) => (given instanceof Tuple ? Array.from(given, asText) : [asText(given)]);
const pairsOf = (dict: Dict) => entriesOf(dict).map((pair) => Tuple.from(pair));

const textMethods = table<Method<string>>({
  strip: stripping(),
  lstrip: stripping('left'),
  rstrip: stripping('right'),
  split: taking('sep maxsplit', split),
  replace: taking('old new count', replace),
  join: taking('items', (text, items) => join(itemsOf(items), text, asText)),
  startswith: taking('prefix', (text, given) => textsOf(given).some((each) => text.startsWith(each))),
  endswith: taking('suffix', (text, given) => textsOf(given).some((each) => text.endsWith(each))),
  upper: (text) => text.toUpperCase(),
  lower: (text) => text.toLowerCase(),
  capitalize,
  title: (text) => text.replaceAll(/\p{Cased}+/gu, capitalize),
});

const dictMethods = table<Method<Dict>>({
  get: taking('key default', (dict, key, other = null) => (contains(dict, key) ? valueAt(dict, key) : other)),
  items: pairsOf,
  keys: itemsOf,
  values: (dict) => entriesOf(dict).map(([, value]) => value),
});

function methodOf(self: unknown, name: unknown): Callable | undefined {
  const bind = <Self>(method: Method<Self> | undefined): Callable | undefined =>
    method && ((positional, keywords) => method(scanned(self) as Self, positional, keywords));
  if (typeof self === 'string') return bind(textMethods.get(name as string));
  return isDict(self) ? bind(dictMethods.get(name as string)) : undefined;
}

function elementOf(container: unknown, key: unknown): unknown {
  if (container === undefined) throw new TypeError(`it reads a field${quotation(str(key))} of an undefined value`);
  if (container instanceof Namespace || isDict(container)) return valueAt(container, key);
  const isSequence = typeof container === 'string' || Array.isArray(container);
  return isSequence && ['int', 'bool'].includes(typeOf(key)) ? itemsOf(container).at(Number(key)) : undefined;
}

/** Evaluates `object.name`. A method wins over a dict key, so `d.items()` works even if `d` has the key `items`. */
export const attributeOf = (object: unknown, name: unknown) => methodOf(object, name) ?? elementOf(object, name);

/** Evaluates `object[key]`. An element of `object` wins over a method of the same name. */
export function itemOf(object: unknown, key: unknown): unknown {
  const element = elementOf(object, key);
  return element === undefined ? methodOf(object, key) : element;
}

/** Looks up a dotted path such as `function.name` in `item`. Filters take such a path as their `attribute` argument. */
function atPath(item: unknown, path: unknown): unknown {
  if (path === undefined || path === null) return item;
  const keys = scanned(str(path)).split('.');
  return keys.reduce((object: unknown, key) => itemOf(object, /^\d+$/.test(key) ? Number(key) : key), item);
}

const isOneOf =
  (...types: ReturnType<typeof typeOf>[]) =>
  (value: unknown) =>
    types.includes(typeOf(value));
const isSequence = isOneOf('str', 'list', 'tuple', 'dict', 'Undefined');
const remainder = operators.get('%')!;

export const tests = table<(value: unknown, argument?: unknown) => unknown>({
  defined: (value) => value !== undefined,
  undefined: (value) => value === undefined,
  none: (value) => value === null,
  true: (value) => value === true,
  false: (value) => value === false,
  string: (value) => typeof value === 'string',
  boolean: isOneOf('bool'),
  integer: isOneOf('int'),
  float: isOneOf('float'),
  number: isNumber,
  mapping: isDict,
  iterable: isSequence,
  sequence: isSequence,
  callable: isOneOf('function', 'Undefined'),
  odd: (value) => equals(remainder(value, 2), 1),
  even: (value) => equals(remainder(value, 2), 0),
  lower: (value) => /\p{Ll}/u.test(scanned(str(value))) && !/[\p{Lu}\p{Lt}]/u.test(str(value)),
  upper: (value) => /\p{Lu}/u.test(scanned(str(value))) && !/[\p{Ll}\p{Lt}]/u.test(str(value)),
  sameas: (value, other) => value === other,
  equalto: equals,
  eq: equals,
  ne: operators.get('!=')!,
  ...Object.fromEntries(['==', '!=', '<', '<=', '>', '>=', 'in'].map((name) => [name, operators.get(name)!])),
});

function selecting(isKept: boolean, hasPath: boolean): Method<unknown> {
  return (value, positional) => {
    const [path, name, argument] = hasPath ? positional : [undefined, ...positional];
    const test = name === undefined ? isTrue : lookUp(tests, 'test', name);
    return itemsOf(isTrue(value) ? value : []).filter((item) => test(atPath(item, path), argument) === isKept);
  };
}

const folded = (key: unknown, isCaseSensitive: unknown) =>
  typeof key === 'string' && !isTrue(isCaseSensitive) ? scanned(key).toLowerCase() : key;

function sort(value: unknown, reverse: unknown, isCaseSensitive: unknown, path: unknown): unknown[] {
  const keyOf = (item: unknown) => [folded(atPath(item, path), isCaseSensitive)];
  return itemsOf(value).toSorted((a, b) => compare(keyOf(a), keyOf(b)) * (isTrue(reverse) ? -1 : 1));
}

const indentOf = (width: unknown) => (typeof width === 'string' ? width : (repeat(' ', width) as string));

function indent(value: unknown, width: unknown, first: unknown, blank: unknown): string {
  const prefix = indentOf(width ?? 4);
  // biome-ignore lint/suspicious/noControlCharactersInRegex: the line boundaries of Python's splitlines
  // oxlint-disable-next-line no-control-regex -- Python's splitlines also splits at these.
  const lines = `${asText(value)}\n`.split(/\r\n|[\n-\r\x1c-\x1e\x85\u2028\u2029]/).slice(0, -1);
  const isIndented = (line: string, at: number) => (at === 0 ? isTrue(first) : line !== '' || isTrue(blank));
  return join([...lines.entries()], '\n', ([at, line]) => (isIndented(line, at) ? prefix + line : line));
}

/** Like Python's `float(value)`, but returns undefined if the value is not numeric. */
function numberOf(value: unknown): number | undefined {
  if (value === undefined) throw new TypeError('it converts an undefined value to a number');
  const isDecimal = typeof value === 'string' && /^[+-]?(\d+(\.\d*)?|\.\d+)(e[+-]?\d+)?$/i.test(strip(value));
  return isNumber(value) || isDecimal ? Number(value) : undefined;
}

/** Like Python's `len`. For a string, it counts code points without building an array, since the string may be long. */
function lengthOf(value: unknown): number {
  if (typeof value !== 'string') return itemsOf(value).length;
  return value.length - (value.match(/[\u{10000}-\u{10ffff}]/gu)?.length ?? 0);
}

const onText =
  (name: string): Method<unknown> =>
  (value, positional, keywords) =>
    textMethods.get(name)!(str(value), positional, keywords);

const withDefault = taking('default_value boolean', (value: unknown, other = '', isForFalse) =>
  value === undefined || (isTrue(isForFalse) && !isTrue(value)) ? other : value,
);

export function filter(name: unknown, value: unknown, positional: readonly unknown[], keywords: Keywords): unknown {
  return scanned(lookUp(filters, 'filter', name)(scanned(value), positional, keywords));
}

const filters = table<Method<unknown>>({
  tojson: taking('ensure_ascii indent separators sort_keys', (value, ensureAscii, width, separators, sortKeys) =>
    toJson(value, {
      ensureAscii: isTrue(ensureAscii),
      indent: width === undefined || width === null ? undefined : indentOf(width),
      separators: isTrue(separators) ? (itemsOf(separators).map(asText) as [string, string]) : undefined,
      sortKeys: isTrue(sortKeys),
    }),
  ),
  string: str,
  safe: str,
  trim: onText('strip'),
  upper: onText('upper'),
  lower: onText('lower'),
  capitalize: onText('capitalize'),
  title: (value) => str(value).replaceAll(/[^-\s({[<]+/g, capitalize),
  replace: taking('old new count', (value, old, replacement, count) =>
    replace(str(value), str(old), str(replacement), count),
  ),
  indent: taking('width first blank', indent),
  default: withDefault,
  d: withDefault,
  int: taking('default', (value, other = 0) => {
    if (typeOf(value) === 'int') return value;
    return numberOf(value) === undefined ? other : Math.trunc(numberOf(value)!) + 0;
  }),
  float: taking('default', (value, other = float(0)) => (numberOf(value) === undefined ? other : float(Number(value)))),
  abs: (value) => multiply(value, compare(value, 0) < 0 ? -1 : 1),
  length: lengthOf,
  count: lengthOf,
  list: (value) => Array.from(itemsOf(value)),
  first: (value) => itemsOf(value)[0],
  last: (value) => itemsOf(value).at(-1),
  reverse: (value) => slice(typeof value === 'string' ? value : Array.from(itemsOf(value)), null, null, -1),
  join: taking('d attribute', (value, separator, path) =>
    join(itemsOf(value), str(separator), (item) => str(atPath(item, path))),
  ),
  items: (value) => (value === undefined ? [] : pairsOf(asDict(value))),
  sort: taking('reverse case_sensitive attribute', sort),
  dictsort: taking('case_sensitive by reverse', (value, isCaseSensitive, by, reverse) =>
    sort(pairsOf(asDict(value)), reverse, isCaseSensitive, by === 'value' ? 1 : 0),
  ),
  unique: taking('case_sensitive attribute', (value, isCaseSensitive, path) => {
    const keyOf = (item: unknown) => folded(atPath(item, path), isCaseSensitive);
    return Array.from(Map.groupBy(itemsOf(value), keyOf).values(), ([first]) => first);
  }),
  select: selecting(true, false),
  reject: selecting(false, false),
  selectattr: selecting(true, true),
  rejectattr: selecting(false, true),
  map: (value, [name, ...positional], keywords) => {
    const items = itemsOf(isTrue(value) ? value : []);
    if (name !== undefined) return items.map((item) => filter(name, item, positional, keywords));
    const values = items.map((item) => atPath(item, keywords.get('attribute')));
    return values.map((each) => (each === undefined ? (keywords.get('default') ?? undefined) : each));
  },
});

/** The date that `strftime_now` returns (Llama 3's default). It is fixed so that tokenization is reproducible. */
const fixedDate: Record<string, string> = { Y: '2024', m: '07', d: '26', b: 'Jul', B: 'July', H: '00', M: '00' };

const entriesFrom = ([given = {}]: readonly unknown[], keywords: Keywords) => [
  ...(isDict(given) ? entriesOf(given) : (itemsOf(given) as [unknown, unknown][])),
  ...keywords,
];

/** The error of `raise_exception`, whose message the template may have built from a chat. */
export class RaisedError extends Error {}

export const globals = table<Callable>({
  namespace: (positional, keywords) => new Namespace(entriesFrom(positional, keywords)),
  dict: (positional, keywords) => new Map(entriesFrom(positional, keywords)),
  raise_exception: ([message]) => {
    throw new RaisedError(str(message));
  },
  strftime_now: ([format]) => asText(format).replaceAll(/%(\w)/g, (code, letter: string) => fixedDate[letter] ?? code),
  range: (positional) => {
    const [start, stop, step = 1] = (positional.length === 1 ? [0, ...positional] : positional).map(asInteger);
    const length = Math.ceil((stop! - start!) / step);
    if (!(length <= maxListLength)) throw new RangeError(`it has a range of more than ${maxListLength} numbers`);
    return Array.from({ length }, (_, at) => start! + at * step);
  },
});
