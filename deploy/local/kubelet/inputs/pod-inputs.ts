import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join, resolve, sep } from 'node:path';
import { type Credentials, credentialsFiles, credentialsMount } from '@hayate/crds/credentials.ts';
import { type ProgramSpec, programMount } from '@hayate/crds/program.ts';
import type { Pod } from '../pod.ts';
import { type Configuration, type ReadSource, readConfiguration } from './configuration.ts';

export interface PodInputs {
  configuration: Configuration;
  program: ProgramFiles | undefined;
  credentials: Credentials | undefined;
}

/** Reads the ConfigMaps and Secrets of a pod. If any is missing, returns the error that a real kubelet reports. */
export async function readInputs(
  pod: Pod,
  read: ReadSource,
): Promise<{ ok: true; inputs: PodInputs } | { ok: false; message: string }> {
  const needed = await readConfiguration(pod.spec.containers[0], read);
  if (!needed.ok) return needed;
  const program = await readProgram(pod, read);
  if (!program.ok) return program;
  const secret = await readCredentialsVolume(pod, read);
  if (!secret.ok) return secret;
  return {
    ok: true,
    inputs: { configuration: needed.configuration, program: program.files, credentials: secret.credentials },
  };
}

/** Reads the job's TLS credentials from the pod's Secret volume. Without that volume, `credentials` is undefined. */
async function readCredentialsVolume(
  { spec }: Pod,
  read: ReadSource,
): Promise<{ ok: true; credentials: Credentials | undefined } | { ok: false; message: string }> {
  const name = spec.volumes?.find((volume) => volume.name === credentialsMount.volume)?.secret?.secretName;
  if (name === undefined) return { ok: true, credentials: undefined };
  const values = await read({ kind: 'Secret', name, optional: false });
  if (values === undefined) return { ok: false, message: `secret "${name}" not found` };
  const { [credentialsFiles.certificate]: certificate = '', [credentialsFiles.privateKey]: privateKey = '' } = values;
  return { ok: true, credentials: { certificate, privateKey } };
}

/** Writes the TLS credentials with mode 0600. Otherwise, other local users could use them to connect to the workers. */
export function writeCredentials(directory: string, { certificate, privateKey }: Credentials): void {
  mkdirSync(directory, { recursive: true, mode: 0o700 });
  writeFileSync(join(directory, credentialsFiles.certificate), certificate, { mode: 0o600 });
  writeFileSync(join(directory, credentialsFiles.privateKey), privateKey, { mode: 0o600 });
}

/** File contents of a mounted ConfigMap, by relative path. */
type ProgramFiles = ReadonlyMap<string, string>;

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
