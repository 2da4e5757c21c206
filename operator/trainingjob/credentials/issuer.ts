import { randomBytes } from 'node:crypto';
import { type Credentials, type CredentialsReference, certificateDigest } from '@hayate/crds/credentials.ts';
import type { KubeClient } from '../../kube/client.ts';
import { secretResource } from '../../kube/core.ts';
import { ApiError, isAlreadyExists } from '../../kube/errors.ts';
import type { CredentialsRequest } from '../decision.ts';
import { desiredSecret } from '../desired/credentials.ts';
import type { Job } from '../desired/labels.ts';
import { generateCredentials } from './certificate.ts';

/**
 * Creates each job's TLS Secret. The operator has permission to create Secrets, but not to read them. See
 * docs/design/reconciliation-and-recovery.md.
 */
export class CredentialsIssuer {
  readonly #api: Pick<KubeClient, 'create'>;
  /**
   * The credentials that were generated for each job, by job key. If `ensure` is called again for the same attempt, it
   * reuses these credentials, and so does not create a second Secret.
   */
  readonly #generated = new Map<string, { uid: string; attempt: number; credentials: Credentials }>();

  constructor(api: Pick<KubeClient, 'create'>) {
    this.#api = api;
  }

  /** Returns `reusable` if its Secret still exists, and creates a new Secret otherwise. Rejects with ApiError. */
  async ensure(key: string, { job, attempt, reusable }: CredentialsRequest): Promise<CredentialsReference> {
    // A job keeps its token, because workers that outlive an attempt still demand it.
    const statusToken = reusable?.statusToken ?? randomBytes(16).toString('hex');
    if (reusable !== undefined && !(await this.#isDeleted(job, reusable.secretName)))
      return { ...reusable, statusToken };
    const known = this.#generated.get(key);
    const isRetry = known?.uid === job.uid && known.attempt === attempt;
    const credentials = isRetry ? known.credentials : await generateCredentials(job.uid);
    this.#generated.set(key, { uid: job.uid, attempt, credentials });
    const certificateSha256 = certificateDigest(credentials.certificate);
    // The Secret's name contains a hash of the certificate, so nobody else can guess the name. If the Secret already
    // exists, an earlier call must have created it. An AlreadyExists error therefore counts as success.
    const secretName = `${job.name}-tls-${certificateSha256.slice(0, 16)}`;
    await this.#api.create(secretResource, desiredSecret(job, secretName, credentials)).catch((error: unknown) => {
      if (!isAlreadyExists(error)) throw error;
    });
    return { secretName, certificateSha256, statusToken };
  }

  /** Drops the job's private key from memory. */
  forget(key: string): void {
    this.#generated.delete(key);
  }

  async #isDeleted(job: Job, name: string): Promise<boolean> {
    const probe = desiredSecret(job, name, await generateCredentials(job.uid));
    try {
      await this.#api.create(secretResource, probe, { dryRun: 'All' });
      return true;
    } catch (error) {
      // The dry-run create above fails with AlreadyExists if the Secret exists. If the namespace's quota for Secrets is
      // used up, however, it fails with a quota error instead. A full quota must not block a restart, so assume that
      // the Secret exists after any non-retryable error.
      if (error instanceof ApiError && !error.retryable) return false;
      throw error;
    }
  }
}
