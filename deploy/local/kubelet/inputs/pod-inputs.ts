import type { Credentials } from '@hayate/crds/credentials.ts';
import type { Pod } from '../pod.ts';
import { type Configuration, type ReadSource, readConfiguration } from './configuration.ts';
import { readCredentialsVolume } from './credentials.ts';
import { type ProgramFiles, readProgram } from './program-files.ts';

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
