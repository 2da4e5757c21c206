// @peculiar/x509 requires this polyfill to be loaded first.
import 'reflect-metadata';
import { KeyObject } from 'node:crypto';
import { type Credentials, tlsServerName } from '@hayate/crds/credentials.ts';
import { BasicConstraintsExtension, SubjectAlternativeNameExtension, X509CertificateGenerator } from '@peculiar/x509';

const algorithm = { name: 'ECDSA', namedCurve: 'P-256', hash: 'SHA-256' };

/**
 * Generates a key and a self-signed certificate. The certificate has no expiration date (RFC 5280, section 4.1.2.5), so
 * it stays valid in long jobs and despite clock skew.
 */
export async function generateCredentials(jobUid: string): Promise<Credentials> {
  const keys = await crypto.subtle.generateKey(algorithm, true, ['sign', 'verify']);
  const certificate = await X509CertificateGenerator.createSelfSigned({
    name: [{ CN: [jobUid] }],
    keys,
    signingAlgorithm: algorithm,
    notBefore: new Date(0),
    notAfter: new Date('9999-12-31T23:59:59Z'),
    extensions: [
      new BasicConstraintsExtension(false, undefined, true),
      new SubjectAlternativeNameExtension([{ type: 'dns', value: tlsServerName }]),
    ],
  });
  return {
    certificate: certificate.toString('pem'),
    privateKey: KeyObject.from(keys.privateKey).export({ type: 'pkcs8', format: 'pem' }) as string,
  };
}
