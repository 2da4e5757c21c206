import { createPrivateKey, X509Certificate } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { type Credentials, certificateDigest, credentialsFiles, credentialsMount } from '@hayate/crds/credentials.ts';
import type { Environment } from '../environment.ts';
import { WorkerError } from '../termination.ts';

/**
 * Reads the job's credentials, and checks that the certificate is the one that the operator issued. The operator cannot
 * detect a replaced Secret itself, because it has no permission to read Secrets.
 * @throws WorkerError if the credentials are missing or were replaced
 */
export function readCredentials({ credentialsDirectory: directory, certificateSha256 }: Environment): Credentials {
  if (directory === undefined) {
    const message = `${credentialsMount.variable} is not set; workers must be started by an operator of the same version`;
    throw new WorkerError({ class: 'configuration', reason: 'BadConfiguration', message });
  }
  try {
    const certificate = readFileSync(join(directory, credentialsFiles.certificate), 'utf8');
    const privateKey = readFileSync(join(directory, credentialsFiles.privateKey), 'utf8');
    if (certificateDigest(certificate) !== certificateSha256)
      throw new Error('the operator did not issue this certificate; check who can write Secrets in the namespace');
    if (!new X509Certificate(certificate).checkPrivateKey(createPrivateKey(privateKey)))
      throw new Error('the private key does not match the certificate');
    return { certificate, privateKey };
  } catch (cause) {
    const message = `invalid credentials in ${directory}: ${(cause as Error).message}`;
    throw new WorkerError({ class: 'credentials', reason: 'InvalidCredentials', message }, { cause });
  }
}
