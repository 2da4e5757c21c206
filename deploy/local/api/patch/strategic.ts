import { badRequest } from '../errors.ts';
import { isObject, type Json, type JsonObject, ownField } from '../kinds/object.ts';
import { setField } from './merge.ts';

/** Candidate merge keys of the mergeable lists in core kinds. An empty array marks a list of scalars. */
const mergeKeys: Readonly<Record<string, readonly string[]>> = {
  containers: ['name'],
  initContainers: ['name'],
  ephemeralContainers: ['name'],
  env: ['name'],
  volumes: ['name'],
  imagePullSecrets: ['name'],
  secrets: ['name'],
  volumeMounts: ['mountPath'],
  volumeDevices: ['devicePath'],
  conditions: ['type'],
  ownerReferences: ['uid'],
  hostAliases: ['ip'],
  topologySpreadConstraints: ['topologyKey'],
  podIPs: ['ip'],
  // Container ports and Service ports have different keys.
  ports: ['containerPort', 'port'],
  finalizers: [],
};

/** Merge keys of the list with this field name; undefined if the list is replaced as a whole. */
function mergeKeysOf(list: string): readonly string[] | undefined {
  return Object.hasOwn(mergeKeys, list) ? mergeKeys[list] : undefined;
}

/**
 * Returns a list item's identity: its merge key value, or the item itself if it is a scalar. Undefined if the key is
 * missing.
 */
function idOf(item: Json, keys: readonly string[]): Json | undefined {
  if (keys.length === 0) return item;
  const key = isObject(item) ? keys.find((name) => Object.hasOwn(item, name)) : undefined;
  return key && (item as JsonObject)[key];
}

/**
 * Applies a strategic merge patch, which kubectl uses for core kinds: a merge patch whose lists merge by key. Supports
 * `$patch`, `$retainKeys`, `$setElementOrder/LIST` and `$deleteFromPrimitiveList/LIST`. Does not mutate its arguments.
 * Throws 400 for an unknown `$patch` or a missing merge key.
 */
export function strategicPatch(target: Json | undefined, patch: JsonObject): JsonObject {
  const { $patch: how = 'merge', $retainKeys: retained, ...fields } = patch;
  if (how !== 'merge' && how !== 'replace') throw badRequest(`unknown $patch directive: ${JSON.stringify(how)}`);
  const kept = Array.isArray(retained) ? new Set(retained) : undefined;
  const live = Object.entries(how === 'merge' && isObject(target) ? target : {});
  const result = Object.fromEntries(live.filter(([field]) => kept?.has(field) !== false));
  for (const [field, value] of Object.entries(fields)) {
    if (field.startsWith('$')) continue;
    const keys = mergeKeysOf(field);
    const before = ownField(result, field);
    if (value === null || directiveOf(value) === 'delete') delete result[field];
    else if (isObject(value)) setField(result, field, strategicPatch(before, value));
    else if (!Array.isArray(value) || keys === undefined) setField(result, field, value);
    else setField(result, field, patchList(Array.isArray(before) ? before : [], value, keys));
  }
  for (const [name, items] of Object.entries(fields)) {
    const [, directive, field = ''] = /^\$(\w+)\/(.*)$/s.exec(name) ?? [];
    const list = ownField(result, field);
    if (directive === undefined || !Array.isArray(items) || !Array.isArray(list)) continue;
    const gone = new Set(directive === 'deleteFromPrimitiveList' ? items : []);
    const left = list.filter((item) => !gone.has(item));
    setField(result, field, directive === 'setElementOrder' ? inOrder(left, items, mergeKeysOf(field) ?? []) : left);
  }
  return result;
}

const directiveOf = (value: Json) => (isObject(value) ? value['$patch'] : undefined);

function patchList(live: readonly Json[], patch: readonly Json[], keys: readonly string[]): Json[] {
  // With a `$patch: replace` item, the patch's ordinary items replace the whole list.
  if (patch.some((item) => directiveOf(item) === 'replace')) return patch.filter((item) => !directiveOf(item));
  const result = new Map<Json | symbol, Json>();
  for (const item of live) {
    const id = idOf(item, keys);
    // A service may have the same port twice, for TCP and UDP: only the first is patched.
    result.set(id === undefined || result.has(id) ? Symbol('item') : id, item);
  }
  for (const item of patch) {
    const id = idOf(item, keys);
    if (id === undefined)
      throw badRequest(`map: ${JSON.stringify(item)} does not contain declared merge key: ${keys[0]}`);
    if (directiveOf(item) === 'delete') result.delete(id);
    else result.set(id, isObject(item) ? strategicPatch(result.get(id), item) : item);
  }
  return [...result.values()];
}

/** Sorts the items listed in `order`. Every other item stays after its original predecessor. */
function inOrder(list: readonly Json[], order: readonly Json[], keys: readonly string[]): Json[] {
  const ranks = new Map(order.map((item, index) => [idOf(item, keys), index]));
  let rank = -1;
  const ranked = list.map((item) => ({ item, rank: (rank = ranks.get(idOf(item, keys)) ?? rank) }));
  return ranked.sort((a, b) => a.rank - b.rank).map(({ item }) => item);
}
