import { type Credentials, type CredentialsReference, certificateDigest } from '@hayate/crds/credentials.ts';
import type { KubeClient } from '../../kube/client.ts';
import { secretResource } from '../../kube/core.ts';
import { ApiError, isAlreadyExists } from '../../kube/errors.ts';
import type { CredentialsRequest } from '../decision.ts';
import { desiredSecret } from '../desired/credentials.ts';
import type { Job } from '../desired/labels.ts';
import { generateCredentials } from './certificate.ts';

/** Creates each job's TLS Secret. The operator may not read Secrets. See docs/design/operator-and-recovery.md. */
export class CredentialsIssuer {
  readonly #api: Pick<KubeClient, 'create'>;
  /** Generated credentials by job key. A retry reuses the credentials, so that it does not create a second Secret. */
  readonly #generated = new Map<string, { uid: string; attempt: number; credentials: Credentials }>();

  constructor(api: Pick<KubeClient, 'create'>) {
    this.#api = api;
  }

  /** Returns `reusable` if its Secret still exists, and creates a new Secret otherwise. Rejects with ApiError. */
  async ensure(key: string, { job, attempt, reusable }: CredentialsRequest): Promise<CredentialsReference> {
    if (reusable !== undefined && !(await this.#isDeleted(job, reusable.secretName))) return reusable;
    const known = this.#generated.get(key);
    const isRetry = known?.uid === job.uid && known.attempt === attempt;
    const credentials = isRetry ? known.credentials : await generateCredentials(job.uid);
    this.#generated.set(key, { uid: job.uid, attempt, credentials });
    const certificateSha256 = certificateDigest(credentials.certificate);
    // Treat AlreadyExists as success. The name is unpredictable, so only an earlier call can have created the Secret.
    const secretName = `${job.name}-tls-${certificateSha256.slice(0, 16)}`;
    await this.#api.create(secretResource, desiredSecret(job, secretName, credentials)).catch((error: unknown) => {
      if (!isAlreadyExists(error)) throw error;
    });
    return { secretName, certificateSha256 };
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
      // The dry-run create tests whether the Secret exists. Treat any refusal like AlreadyExists, because a full quota
      // refuses with a different error even if the Secret exists. A full quota must not block a restart.
      if (error instanceof ApiError && !error.retryable) return false;
      throw error;
    }
  }
}
