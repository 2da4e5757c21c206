import { isObject, type Json, type JsonObject, type KubeObject, type ManagedFieldsEntry } from '../kinds/object.ts';
import {
  decodeFields,
  difference,
  encodeFields,
  type FieldSet,
  isEmpty,
  noFields,
  sameFields,
  union,
  without,
} from './field-set.ts';
import type { Shape } from './shape.ts';

/** Identifies a field manager. Ownership is tracked per manager, operation and subresource. */
export interface Writer {
  manager: string;
  operation: 'Apply' | 'Update';
  apiVersion: string;
  subresource?: string;
  /** RFC 3339 timestamp of the write. */
  time: string;
}

const ownedMetadata = ['labels', 'annotations', 'finalizers', 'ownerReferences'];

/** Drops the fields that no manager can own: apiVersion, kind, and all metadata that clients cannot update. */
export function ownable(object: KubeObject): JsonObject {
  const { apiVersion: _, kind: __, metadata, ...rest } = object;
  const owned: JsonObject = {};
  for (const name of ownedMetadata) {
    const value = (metadata as unknown as Record<string, Json | undefined>)[name];
    if (value !== undefined) owned[name] = value;
  }
  return { ...(Object.keys(owned).length === 0 ? {} : { metadata: owned }), ...(rest as JsonObject) };
}

/** True if an entry belongs to the writer. */
export function isOf(entry: ManagedFieldsEntry, writer: Writer): boolean {
  return (
    entry.manager === writer.manager &&
    entry.operation === writer.operation &&
    (entry.subresource ?? '') === (writer.subresource ?? '')
  );
}

export function fieldsOfEntry(entry: ManagedFieldsEntry): FieldSet {
  return decodeFields(isObject(entry.fieldsV1) ? entry.fieldsV1 : {});
}

/** Removes the changed and removed fields from an entry. Returns undefined if none remain. */
export function entryWithout(
  entry: ManagedFieldsEntry,
  changed: FieldSet,
  removed: FieldSet,
): ManagedFieldsEntry | undefined {
  const fields = fieldsOfEntry(entry);
  const left = without(fields, changed, removed);
  if (sameFields(left, fields)) return entry;
  return isEmpty(left) ? undefined : { ...entry, fieldsType: 'FieldsV1', fieldsV1: encodeFields(left) };
}

/** Builds the writer's entry. Its timestamp is kept if the fields have not changed. */
export function ownEntry(
  writer: Writer,
  fields: FieldSet,
  before: ManagedFieldsEntry | undefined,
): ManagedFieldsEntry | undefined {
  if (isEmpty(fields)) return undefined;
  if (before !== undefined && sameFields(fieldsOfEntry(before), fields)) return before;
  return {
    manager: writer.manager,
    operation: writer.operation,
    apiVersion: writer.apiVersion,
    time: writer.time,
    fieldsType: 'FieldsV1',
    fieldsV1: encodeFields(fields),
    ...(writer.subresource === undefined ? {} : { subresource: writer.subresource }),
  };
}

/** Sorts as kube-apiserver does: Apply before Update, then by time, then by manager. */
export function ordered(entries: readonly (ManagedFieldsEntry | undefined)[]): ManagedFieldsEntry[] {
  const rank = (e: ManagedFieldsEntry): string => `${e.operation} ${e.time ?? ''} ${e.manager} ${e.subresource ?? ''}`;
  return entries.filter((e) => e !== undefined).sort((a, b) => (rank(a) < rank(b) ? -1 : 1));
}

/**
 * Computes managedFields after a write other than server-side apply: the writer becomes the sole owner of the fields it
 * changed. `entries` are the previous managedFields, or those given in the request.
 */
export function trackUpdate(
  before: KubeObject | undefined,
  after: KubeObject,
  entries: readonly ManagedFieldsEntry[],
  writer: Writer,
  shape: Shape,
): ManagedFieldsEntry[] {
  const { changed, removed } = difference(before === undefined ? {} : ownable(before), ownable(after), shape);
  if (isEmpty(changed) && isEmpty(removed)) return [...entries];
  const own = entries.find((entry) => isOf(entry, writer));
  const others = entries.filter((entry) => entry !== own).map((entry) => entryWithout(entry, changed, removed));
  const kept = own === undefined ? noFields : without(fieldsOfEntry(own), noFields, removed);
  return ordered([...others, ownEntry(writer, union([kept, changed]), own)]);
}
