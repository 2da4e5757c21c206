import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join, resolve, sep } from 'node:path';
import { type ProgramSpec, programMount } from '@hayate/crds/program.ts';
import type { Pod } from '../pod.ts';
import type { ReadSource } from './configuration.ts';

/** File contents of a mounted ConfigMap, by relative path. */
export type ProgramFiles = ReadonlyMap<string, string>;

/**
 * Reads the ConfigMap that contains a pod's training program. A missing ConfigMap yields the same error message as on
 * Kubernetes. `files` is undefined if the pod has no such volume.
 */
export async function readProgram(
  { spec }: Pick<Pod, 'spec'>,
  read: ReadSource,
): Promise<{ ok: true; files: ProgramFiles | undefined } | { ok: false; message: string }> {
  const volume = spec.volumes?.find(({ name }) => name === programMount.volume)?.configMap;
  if (volume === undefined) return { ok: true, files: undefined };
  const values = await read({ kind: 'ConfigMap', name: volume.name ?? '', optional: false });
  if (values === undefined) return { ok: false, message: `configmap "${volume.name}" not found` };
  return filesOf(volume, values);
}

/** Returns the files of a ConfigMap volume. If `items` is set, only the listed keys become files; otherwise all do. */
export function filesOf(
  { items }: Pick<NonNullable<ProgramSpec['configMap']>, 'items'>,
  values: Readonly<Record<string, string>>,
): { ok: true; files: ProgramFiles } | { ok: false; message: string } {
  const wanted = items ?? Object.keys(values).map((key) => ({ key, path: key }));
  const missing = wanted.find(({ key }) => !Object.hasOwn(values, key));
  if (missing !== undefined)
    return { ok: false, message: `configmap references non-existent config key: ${missing.key}` };
  return { ok: true, files: new Map(wanted.map(({ key, path }) => [path, values[key] ?? ''])) };
}

/** Replaces `directory` with the files. A path outside the directory is skipped, as Kubernetes does not allow it. */
export function writeProgram(directory: string, files: ProgramFiles): void {
  rmSync(directory, { recursive: true, force: true });
  for (const [path, text] of files) {
    const file = join(directory, path);
    if (!resolve(file).startsWith(resolve(directory) + sep)) continue;
    mkdirSync(dirname(file), { recursive: true });
    writeFileSync(file, text);
  }
}
