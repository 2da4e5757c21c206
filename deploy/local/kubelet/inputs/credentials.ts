import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { type Credentials, credentialsFiles, credentialsMount } from '@hayate/crds/credentials.ts';
import type { Pod } from '../pod.ts';
import type { ReadSource } from './configuration.ts';

/** Reads the job's TLS credentials from the pod's Secret volume. Without that volume, `credentials` is undefined. */
export async function readCredentialsVolume(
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
