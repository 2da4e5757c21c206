import { InvalidArgumentError } from '@commander-js/extra-typings';
import { formatCount } from '@hayate/worker/format.ts';
import { parseYaml } from './yaml.ts';

/** A `--set path=value`. `path` starts at the root of the manifest. */
export interface Override {
  path: readonly (string | number)[];
  value: unknown;
}

/**
 * Parses `training.steps=100`. As in Helm, the value is YAML, `null` removes a field, `[0]` selects an element, and
 * `\.` is a dot within a key. A path is within `spec`, unless it starts with `spec` or `metadata`.
 * The value is read in the same dialect of YAML as a manifest.
 * @returns undefined if the text is not a path and a value
 * @throws InvalidArgumentError if the value is not valid YAML
 */
export function parseOverride(text: string): Override | undefined {
  const [, field, source = ''] = /^([^=]+)=(.*)$/s.exec(text) ?? [];
  const parts = field?.split(/(?<!\\)\./).map((part) => /^([^[\]]+)((?:\[\d+\])*)$/.exec(part));
  if (parts === undefined || parts.includes(null)) return undefined;
  const path = parts.flatMap((part) => [
    part![1]!.replaceAll('\\.', '.'),
    ...(part![2]!.match(/\d+/g) ?? []).map(Number),
  ]);
  if (path.includes('__proto__')) return undefined;
  const value = source === '' ? '' : parseValue(source);
  return { path: path[0] === 'spec' || path[0] === 'metadata' ? path : ['spec', ...path], value };
}

/** @throws InvalidArgumentError unless `source` is one YAML value */
export function parseValue(source: string): unknown {
  const [document, ...others] = parseYaml(source);
  if (document === undefined || others.length > 0)
    throw new InvalidArgumentError(`Expected one YAML value. For a string, write ${JSON.stringify(source)}.`);
  if (document.ok) return document.value;
  throw new InvalidArgumentError(`The value is YAML: ${document.problems.map(({ message }) => message).join('; ')}`);
}

function fieldOf({ path }: Pick<Override, 'path'>): string {
  const parts = path.map((key) => (typeof key === 'number' ? `[${key}]` : `.${key}`));
  return parts.join('').replace(/^\./, '');
}

/**
 * Whether the override sets `field`. If the override creates an object that is missing from the manifest `original`,
 * every field of the new object counts as set.
 */
export function isSetBy({ path }: Override, field: string, original: unknown): boolean {
  let found = original;
  const added = path.findIndex((key) => {
    found = (found as Record<string, unknown> | null)?.[key];
    return found === undefined;
  });
  const root = fieldOf({ path: added < 0 ? path : path.slice(0, added + 1) });
  return field === root || field.startsWith(`${root}.`) || field.startsWith(`${root}[`);
}

/** Returns why the path cannot be set in `object`, for example because it indexes a map. Undefined if it can be set. */
export function pathProblem(object: unknown, { path }: Override): string | undefined {
  let found = object;
  for (const [at, key] of path.entries()) {
    const field = fieldOf({ path: path.slice(0, at) });
    const isIndex = typeof key === 'number';
    found ??= isIndex ? [] : {};
    if (Array.isArray(found)) {
      if (!isIndex) return `${field} is a list; select an element like [0]`;
      if (key > found.length)
        return `${field} has ${formatCount(found.length, 'element')} in the manifest, so [${key}] would leave a gap`;
    } else if (isIndex) return `${field} is not a list`;
    else if (typeof found !== 'object') return `${field} is ${JSON.stringify(found)}, which has no field ${key}`;
    found = (found as Record<string | number, unknown>)[key];
  }
  return undefined;
}

/** Returns a copy of `object` with the override applied. Missing objects along the path are created. */
export function withOverride(object: unknown, { path: [key, ...path], value }: Override): unknown {
  if (key === undefined) return value;
  const isRemoved = path.length === 0 && value === null;
  if (typeof key === 'number') {
    const list: unknown[] = Array.isArray(object) ? object : [];
    return list.toSpliced(key, 1, ...(isRemoved ? [] : [withOverride(list[key], { path, value })]));
  }
  const { [key]: old, ...others } = (typeof object === 'object' ? { ...object } : {}) as Record<string, unknown>;
  return isRemoved ? others : { ...others, [key]: withOverride(old, { path, value }) };
}
