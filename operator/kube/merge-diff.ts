import { isDeepStrictEqual } from 'node:util';
import { isObject } from '@hayate/crds/object-meta.ts';

/**
 * Returns the JSON merge patch (RFC 7386) from `before` to `after`, or undefined if they are equal. Lists are replaced
 * entirely, and fields missing from `after` are set to null.
 */
export function mergeDiff(before: object, after: object): object | undefined {
  // Use Maps instead of objects, because a user may name a label or a parameter `constructor` or `__proto__`.
  const old = new Map<string, unknown>(Object.entries(before));
  const desired = new Map<string, unknown>(Object.entries(after));
  const patch = new Map<string, unknown>();
  for (const field of new Set([...old.keys(), ...desired.keys()])) {
    const from = old.get(field);
    const to = desired.get(field);
    // Do not descend into a value that was copied unchanged. It may be huge, or nested deeper than the stack allows.
    if (from === to) continue;
    if (to === undefined) patch.set(field, null);
    else if (isObject(from) && isObject(to)) {
      const inner = mergeDiff(from, to);
      if (inner !== undefined) patch.set(field, inner);
    } else if (!isDeepStrictEqual(from, to)) patch.set(field, to);
  }
  return patch.size === 0 ? undefined : Object.fromEntries(patch);
}
