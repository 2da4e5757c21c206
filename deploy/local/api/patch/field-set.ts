import { isObject, type Json, type JsonObject, jsonEqual } from '../kinds/object.ts';
import { setField } from './merge.ts';
import type { Shape } from './shape.ts';

/**
 * A trie of field paths, keyed as in managedFields: `f:name`, `k:{"name":"a"}`, `v:"x"`. Empty branches are pruned, so
 * operations are linear in the number of fields.
 */
export interface FieldSet {
  readonly member: boolean;
  readonly below: ReadonlyMap<string, FieldSet>;
}

export const noFields: FieldSet = { member: false, below: new Map() };
/** Shared by all leaves, which are the majority of fields. */
const oneField: FieldSet = { member: true, below: noFields.below };

export const isEmpty = (set: FieldSet | undefined): boolean =>
  set === undefined || (!set.member && set.below.size === 0);

/** Builds a set, pruning empty branches. */
function fieldSet(member: boolean, below: Iterable<readonly [step: string, set: FieldSet]>): FieldSet {
  const filled = new Map<string, FieldSet>();
  for (const [step, set] of below) if (!isEmpty(set)) filled.set(step, set);
  if (filled.size === 0) return member ? oneField : noFields;
  return { member, below: filled };
}

/** Serializes a list item's key, independently of field order. */
function keyStep(key: JsonObject): string {
  const sorted = Object.fromEntries(Object.entries(key).sort(([a], [b]) => (a < b ? -1 : 1)));
  return `k:${JSON.stringify(sorted)}`;
}

/** Returns a list item's key in a {@link FieldSet}, or undefined if the list is atomic. */
export function itemStep(item: Json, shape: Shape): string | undefined {
  if (shape.list === 'set') return `v:${JSON.stringify(item)}`;
  const key = shape.list === 'map' ? shape.itemKey(item) : undefined;
  return key === undefined ? undefined : keyStep(key);
}

/** Whether the value is owned as one field: a scalar, an empty container, or an atomic container. */
export function isLeaf(value: Json, shape: Shape): boolean {
  if (Array.isArray(value)) return value.length === 0 || value.some((item) => itemStep(item, shape) === undefined);
  if (isObject(value)) return shape.atomicMap || Object.keys(value).length === 0;
  return true;
}

interface Part {
  value: Json;
  shape: Shape;
}

const noParts: ReadonlyMap<string, Part> = new Map();

/** Returns the separately owned children of a value. A leaf has none. */
function partsOf({ value, shape }: Part): ReadonlyMap<string, Part> {
  if (isLeaf(value, shape)) return noParts;
  if (Array.isArray(value)) {
    return new Map(value.map((item) => [itemStep(item, shape)!, { value: item, shape: shape.item() }]));
  }
  const parts = new Map<string, Part>();
  for (const [name, child] of Object.entries(value as JsonObject)) {
    // Scalars are always leaves, so skip their shape lookup.
    parts.set(`f:${name}`, { value: child, shape: typeof child === 'object' ? shape.field(name) : shape });
  }
  return parts;
}

/** All fields of a value for which `counts` returns true. */
function fieldsOf(part: Part, step: string, counts: (step: string, container: boolean) => boolean): FieldSet {
  const parts = partsOf(part);
  const below = new Map<string, FieldSet>();
  for (const [next, inner] of parts) {
    const set = fieldsOf(inner, next, counts);
    if (!isEmpty(set)) below.set(next, set);
  }
  const member = counts(step, parts.size > 0);
  if (below.size === 0) return member ? oneField : noFields;
  return { member, below };
}

/** Returns the fields that applying `value` takes ownership of: scalars and list items, but not their containers. */
export function appliedFields(value: Json, shape: Shape): FieldSet {
  return fieldsOf({ value, shape }, '', (step, container) => step !== '' && (!container || step.startsWith('k:')));
}

/** Fields that are new or differ in `after`, and fields that only `before` has. */
export function difference(before: Json, after: Json, shape: Shape): { changed: FieldSet; removed: FieldSet } {
  return compare({ value: before, shape }, { value: after, shape });
}

function compare(before: Part, after: Part): { changed: FieldSet; removed: FieldSet } {
  const old = partsOf(before);
  const now = partsOf(after);
  const plain = old.size === 0 && now.size === 0;
  const changed: [string, FieldSet][] = [];
  const removed: [string, FieldSet][] = [];
  for (const [step, part] of now) {
    const previous = old.get(step);
    if (previous === undefined) changed.push([step, fieldsOf(part, step, () => true)]);
    // Untouched subtrees are identical by reference.
    else if (previous.value !== part.value) {
      const inner = compare(previous, part);
      changed.push([step, inner.changed]);
      removed.push([step, inner.removed]);
    }
  }
  for (const [step, part] of old) if (!now.has(step)) removed.push([step, fieldsOf(part, step, () => true)]);
  return {
    changed: fieldSet(plain && !jsonEqual(before.value, after.value), changed),
    removed: fieldSet(false, removed),
  };
}

export function union(sets: readonly FieldSet[]): FieldSet {
  const below = new Map<string, FieldSet[]>();
  for (const set of sets) {
    for (const [step, inner] of set.below) {
      const same = below.get(step);
      if (same === undefined) below.set(step, [inner]);
      else same.push(inner);
    }
  }
  const joined = [...below].map(([step, same]) => [step, same.length > 1 ? union(same) : same[0]!] as const);
  return { member: sets.some((set) => set.member), below: new Map(joined) };
}

/** Set intersection. */
export function common(first: FieldSet, ...others: FieldSet[]): FieldSet {
  const below = [...first.below].map(([step, set]) => {
    return [step, common(set, ...others.map((other) => other.below.get(step) ?? noFields))] as const;
  });
  return fieldSet(first.member && others.every((other) => other.member), below);
}

/** Removes the changed and removed fields, with their descendants. */
export function without(fields: FieldSet, changed: FieldSet, removed: FieldSet): FieldSet {
  if (removed.member) return noFields;
  if (isEmpty(changed) && isEmpty(removed)) return fields;
  const below = [...fields.below].map(([step, set]) => {
    return [step, without(set, changed.below.get(step) ?? noFields, removed.below.get(step) ?? noFields)] as const;
  });
  return fieldSet(fields.member && !changed.member, below);
}

export function sameFields(a: FieldSet, b: FieldSet): boolean {
  if (a === b) return true;
  if (a.member !== b.member || a.below.size !== b.below.size) return false;
  return [...a.below].every(([step, set]) => sameFields(set, b.below.get(step) ?? noFields));
}

/** Yields each member's path for error messages, such as `.spec.containers[name="a"].image`. */
export function* printedFields(set: FieldSet, path = ''): Generator<string> {
  if (set.member) yield path;
  for (const [step, inner] of set.below) yield* printedFields(inner, path + printedStep(step));
}

function printedStep(step: string): string {
  if (step.startsWith('f:')) return `.${step.slice(2)}`;
  if (step.startsWith('v:')) return `[=${step.slice(2)}]`;
  const key = JSON.parse(step.slice(2)) as JsonObject;
  const parts = Object.entries(key).map(([name, value]) => `${name}=${JSON.stringify(value)}`);
  return `[${parts.join(',')}]`;
}

/** The set in the FieldsV1 form of managedFields. */
export function encodeFields(set: FieldSet): JsonObject {
  const fields: JsonObject = set.member && set.below.size > 0 ? { '.': {} } : {};
  const sorted = [...set.below].sort(([a], [b]) => (a < b ? -1 : 1));
  for (const [step, inner] of sorted) setField(fields, step, encodeFields(inner));
  return fields;
}

/** Inverse of {@link encodeFields}. */
export function decodeFields(fields: JsonObject): FieldSet {
  return { member: false, below: decode(fields).below };
}

function decode(fields: JsonObject): FieldSet {
  const steps = Object.entries(fields);
  const below = steps.flatMap(([step, inner]) => {
    return step !== '.' && isObject(inner) ? [[normalized(step), decode(inner)] as const] : [];
  });
  return fieldSet(steps.length === 0 || Object.hasOwn(fields, '.'), below);
}

function normalized(step: string): string {
  if (!step.startsWith('k:')) return step;
  try {
    const key = JSON.parse(step.slice(2)) as Json;
    return isObject(key) ? keyStep(key) : step;
  } catch {
    return step;
  }
}
