import { createHash } from 'node:crypto';
import { z } from 'zod';

/** A job's self-signed certificate and private key, as PEM. See docs/design/reconciliation-and-recovery.md. */
export interface Credentials {
  certificate: string;
  privateKey: string;
}

/** The keys of a job's TLS Secret. They are also the file names in the mounted Secret. */
export const credentialsFiles = { certificate: 'tls.crt', privateKey: 'tls.key' } as const;

/** How workers get the TLS Secret. Environment variables hold its mount path and the certificate's expected hash. */
export const credentialsMount = {
  volume: 'hayate-credentials',
  path: '/var/run/secrets/hayate.dev',
  variable: 'HAYATE_CREDENTIALS',
  digestVariable: 'HAYATE_CERTIFICATE_SHA256',
} as const;

/** The DNS name in every job's certificate. No worker looks it up, since peers are identified by the certificate. */
export const tlsServerName = 'worker.hayate.invalid';

/** The environment variable with the token that a worker demands for /status. */
export const statusTokenVariable = 'HAYATE_STATUS_TOKEN';

/**
 * Returns the path of a worker's report. The token is in the query, because the API server's pod proxy removes the
 * Authorization header.
 */
export function statusPath(token: string | undefined): string {
  return token === undefined ? '/status' : `/status?${new URLSearchParams({ token }).toString()}`;
}

export const credentialsReference = z.object({
  secretName: z.string().max(253),
  certificateSha256: z.string().max(64),
  statusToken: z
    .string()
    .max(64)
    .optional()
    .describe("The token that a request for a worker's /status must present. Whoever can read the job can use it."),
});
export type CredentialsReference = z.output<typeof credentialsReference>;

/**
 * Hashes the whole PEM file, so that an appended certificate is detected. Such a certificate would be dangerous,
 * because TLS trusts every certificate in the file.
 */
export function certificateDigest(certificate: string): string {
  return createHash('sha256').update(certificate).digest('hex');
}
