import { certificateDigest, credentialsMount } from '@hayate/crds/credentials.ts';
import { writeCredentials } from '@hayate/local/kubelet/inputs/pod-inputs.ts';
import { generateCredentials } from '@hayate/operator/trainingjob/credentials/certificate.ts';

/** For tests and benchmarks that start ranks without an operator. Each importing process gets its own. */
export const credentials = await generateCredentials('test');

/** The same subject with another key, as an attacker could generate. */
export const foreignCredentials = await generateCredentials('test');

/** Writes credentials to `directory`, and returns the environment variables that a worker needs to use them. */
export function credentialsEnv(directory: string, issued = credentials): Record<string, string> {
  writeCredentials(directory, issued);
  return {
    [credentialsMount.variable]: directory,
    [credentialsMount.digestVariable]: certificateDigest(issued.certificate),
  };
}
