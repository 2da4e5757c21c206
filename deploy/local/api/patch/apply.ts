import { applyConflict } from '../errors.ts';
import { isObject, type Json, type JsonObject, type ManagedFieldsEntry } from '../kinds/object.ts';
import {
  appliedFields,
  common,
  difference,
  type FieldSet,
  isEmpty,
  isLeaf,
  itemStep,
  noFields,
  printedFields,
  union,
} from './field-set.ts';
import { entryWithout, fieldsOfEntry, isOf, ordered, ownEntry, type Writer } from './managed-fields.ts';
import { setField } from './merge.ts';
import type { Shape } from './shape.ts';

/** Result of a server-side apply, before defaults are filled in. */
export interface Applied {
  value: JsonObject;
  /** Field ownership of `value`. Call {@link settleOwnership} after defaulting and pruning. */
  entries: ManagedFieldsEntry[];
}

/**
 * Server-side apply (KEP-555). Sets the fields of `config`, and removes those that this manager applied before but now
 * omits, unless another manager owns them. Throws 409 on conflicts unless `force` is set. `live` and `config` must be
 * reduced by `ownable`.
 */
export function applyConfiguration(
  live: JsonObject,
  config: JsonObject,
  entries: readonly ManagedFieldsEntry[],
  writer: Writer,
  shape: Shape,
  force: boolean,
): Applied {
  const own = entries.find((entry) => isOf(entry, writer));
  const others = entries.filter((entry) => entry !== own);
  const claimed = appliedFields(config, shape);
  const merged = merge(live, config, shape) as JsonObject;
  const { changed } = difference(live, merged, shape);

  const conflicts = others.flatMap((entry) => {
    const owner = printOwner(entry);
    return [...printedFields(common(fieldsOfEntry(entry), changed, claimed))].map((field) => ({ owner, field }));
  });
  if (conflicts.length > 0 && !force) throw applyConflict(conflicts);

  const owned = union([claimed, ...others.map(fieldsOfEntry)]);
  const mine = own === undefined ? noFields : fieldsOfEntry(own);
  const value = (dropFields(merged, shape, mine, owned, true) ?? {}) as JsonObject;
  return { value, entries: settleOwnership(live, value, [...others, ownEntry(writer, claimed, own)], writer, shape) };
}

/** Revokes other managers' ownership of the fields that differ between `before` and `after`. */
export function settleOwnership(
  before: JsonObject,
  after: JsonObject,
  entries: readonly (ManagedFieldsEntry | undefined)[],
  writer: Writer,
  shape: Shape,
): ManagedFieldsEntry[] {
  const { changed, removed } = difference(before, after, shape);
  return ordered(
    entries.map((entry) => {
      return entry === undefined || isOf(entry, writer) ? entry : entryWithout(entry, changed, removed);
    }),
  );
}

function printOwner(entry: ManagedFieldsEntry): string {
  const through = entry.subresource === undefined ? '' : ` with subresource "${entry.subresource}"`;
  if (entry.operation === 'Apply') return `"${entry.manager}"${through}`;
  return `"${entry.manager}"${through} using ${entry.apiVersion}${entry.time === undefined ? '' : ` at ${entry.time}`}`;
}

/** Merges objects by field, and lists by key or value if their shape says so. Replaces everything else. */
function merge(live: Json | undefined, applied: Json, shape: Shape): Json {
  if (isObject(live) && isObject(applied) && !shape.atomicMap) {
    const result = { ...live };
    for (const [name, value] of Object.entries(applied)) {
      setField(result, name, merge(Object.hasOwn(live, name) ? live[name] : undefined, value, shape.field(name)));
    }
    return result;
  }
  if (Array.isArray(live) && Array.isArray(applied) && applied.length > 0 && !isLeaf(applied, shape)) {
    const result = [...live];
    const places = new Map(live.map((item, index) => [itemStep(item, shape), index] as const).reverse());
    for (const item of applied) {
      const step = itemStep(item, shape);
      const at = places.get(step);
      if (at === undefined) places.set(step, result.push(item) - 1);
      else result[at] = merge(result[at], item, shape.item());
    }
    return result;
  }
  return applied;
}

/**
 * Removes the fields in `mine` that are not in `owned`. A container is kept while any field in it is owned. Returns
 * undefined if nothing remains.
 */
function dropFields(value: Json, shape: Shape, mine: FieldSet, owned: FieldSet, root: boolean): Json | undefined {
  if (mine.member && isEmpty(owned)) return undefined;
  if (isEmpty(mine) || isLeaf(value, shape)) return value;
  const inner = (child: Json, step: string, inside: Shape): Json | undefined =>
    dropFields(child, inside, mine.below.get(step) ?? noFields, owned.below.get(step) ?? noFields, false);
  let left: Json = value;
  if (Array.isArray(value)) {
    left = value.flatMap((item) => {
      const kept = inner(item, itemStep(item, shape)!, shape.item());
      return kept === undefined ? [] : [kept];
    });
  } else if (isObject(value)) {
    const kept: JsonObject = {};
    for (const [name, child] of Object.entries(value)) {
      const rest = inner(child, `f:${name}`, shape.field(name));
      if (rest !== undefined) setField(kept, name, rest);
    }
    left = kept;
  }
  // An emptied container is removed too, unless it is itself owned.
  const empty = typeof left === 'object' && left !== null && Object.keys(left).length === 0;
  return empty && !root && !owned.member ? undefined : left;
}
