import { isObject, type Json, type JsonObject } from '../kinds/object.ts';
import { mergeKeysOf } from './strategic.ts';

/** The merge topology of a value: which of its parts can be owned separately. */
export interface Shape {
  /** As x-kubernetes-list-type: items are identified by key (`map`) or by value (`set`), or the list is one field. */
  readonly list: 'map' | 'set' | 'atomic';
  /** The whole object is owned as one field. */
  readonly atomicMap: boolean;
  /** Shape of a field of an object. */
  field(name: string): Shape;
  /** Shape of the items of a list. */
  item(): Shape;
  /** Returns an item's key fields. If one is missing, returns undefined, and the list is treated as atomic. */
  itemKey(item: Json): JsonObject | undefined;
}

const atomicCoreMaps = new Set([
  'selector',
  'nodeSelector',
  'secretKeyRef',
  'configMapKeyRef',
  'fieldRef',
  'involvedObject',
]);

/** Infers a core kind's shape from field names. `name` is empty at the root. */
export function coreShape(name = ''): Shape {
  const keys = mergeKeysOf(name);
  return {
    list: keys === undefined ? 'atomic' : keys.length === 0 ? 'set' : 'map',
    atomicMap: atomicCoreMaps.has(name),
    field: coreShape,
    item: () => coreShape(`${name}[]`),
    itemKey(item) {
      const key = isObject(item) ? keys?.find((field) => Object.hasOwn(item, field)) : undefined;
      if (key === undefined || !isObject(item)) return undefined;
      return { [key]: item[key]!, ...(name === 'ports' && { protocol: item['protocol'] ?? 'TCP' }) };
    },
  };
}

/** Derives a custom resource's shape from its structural schema. Metadata uses the core shape. */
export function schemaShape(schema: JsonObject | undefined, root = true): Shape {
  const listType = schema?.['x-kubernetes-list-type'];
  const keys = schema?.['x-kubernetes-list-map-keys'];
  const items = isObject(schema?.['items']) ? schema['items'] : undefined;
  return {
    list: listType === 'map' || listType === 'set' ? listType : 'atomic',
    atomicMap: schema?.['x-kubernetes-map-type'] === 'atomic',
    field(name) {
      if (root && name === 'metadata') return coreShape('metadata');
      const properties = schema?.['properties'];
      const named = isObject(properties) && Object.hasOwn(properties, name) ? properties[name] : undefined;
      const field = named ?? schema?.['additionalProperties'];
      return schemaShape(isObject(field) ? field : undefined, false);
    },
    item: () => schemaShape(items, false),
    itemKey(item) {
      if (!Array.isArray(keys) || !isObject(item)) return undefined;
      const key: JsonObject = {};
      for (const name of keys.filter((k) => typeof k === 'string')) {
        const properties = items?.['properties'];
        const property = isObject(properties) ? properties[name] : undefined;
        const value = item[name] ?? (isObject(property) ? property['default'] : undefined);
        if (value === undefined) return undefined;
        key[name] = value;
      }
      return key;
    },
  };
}
