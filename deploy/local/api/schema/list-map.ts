import { canonicalText, isObject, ownField } from '../kinds/object.ts';

/** Returns an item's identity: its key fields. */
export function identity(keys: readonly string[], item: unknown): unknown {
  return Object.fromEntries(keys.map((key) => [key, isObject(item) ? ownField(item, key) : undefined]));
}

/** Returns a lookup from a list item to its previous version. Lists without keys have no matches. */
export function counterparts(keys: readonly string[] | undefined, old: unknown): (item: unknown) => unknown {
  if (keys === undefined || !Array.isArray(old)) return () => undefined;
  const text = (item: unknown): string => canonicalText(identity(keys, item));
  const byKey = new Map(old.map((item: unknown) => [text(item), item] as const).reverse());
  return (item) => byKey.get(text(item));
}
