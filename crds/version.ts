import type { z } from 'zod';
import description from '../package.json' with { type: 'json' };
import { isObject } from './object-meta.ts';

/** The running Hayate version. Change it with `npm version`, which also updates the generated files. */
export const version: string = description.version;

/** Whether this version can read data written by version `other`. The supported skew is one minor version. */
export function compatibilityWith(other: string): 'same' | 'compatible' | 'incompatible' {
  if (other === version) return 'same';
  const [mine, theirs] = [version, other].map((text) => /^(\d+)\.(\d+)\./.exec(text));
  const distance = Math.abs(Number(mine?.[2]) - Number(theirs?.[2]));
  return mine?.[1] === theirs?.[1] && distance <= 1 ? 'compatible' : 'incompatible';
}

/** Whether `text` is a semantic version that fits into `status.workerVersion`. */
export function isVersion(text: unknown): text is string {
  return typeof text === 'string' && text.length <= 64 && /^\d+\.\d+\.\d+([+-][\w.+-]+)?$/.test(text);
}

/** Whether version `a` comes after version `b`. A prerelease, such as 1.0.0-rc.1, comes before its release. */
export function isNewer(a: string, b: string): boolean {
  const sortKey = (text: string) => (text.includes('-') ? text.replace('-', ' a') : `${text} z`);
  return sortKey(a).localeCompare(sortKey(b), 'en', { numeric: true }) > 0;
}

/** Error message for an unsupported version skew between operator and worker. */
export function versionAdvice(operator: string): string {
  return `the operator is Hayate ${operator} and this worker's image ${version}: run the worker from an image of version ${operator}, or update the operator to ${version} with helm upgrade`;
}

export function withoutUnknownFields(schema: z.ZodType, document: unknown): unknown {
  const copy = structuredClone(document);
  for (const issue of schema.safeParse(document).error?.issues ?? []) {
    if (issue.code !== 'unrecognized_keys') continue;
    const owner = issue.path.reduce<unknown>((at, name) => (at as Record<PropertyKey, unknown>)[name], copy);
    for (const key of issue.keys) delete (owner as Record<string, unknown>)[key];
  }
  return copy;
}

/** Returns the paths of the fields that parsing dropped. `read` is the result of parsing `document`. */
export function droppedFields(document: unknown, read: unknown, path = ''): string[] {
  if (!isObject(document) || !isObject(read)) return [];
  return Object.entries(document).flatMap(([name, value]) =>
    Object.hasOwn(read, name) ? droppedFields(value, read[name], `${path}${name}.`) : [`${path}${name}`],
  );
}
