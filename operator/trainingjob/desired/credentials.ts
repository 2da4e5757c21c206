import {
  type Credentials,
  type CredentialsReference,
  credentialsFiles,
  credentialsMount,
  credentialsReference,
  statusTokenVariable,
} from '@hayate/crds/credentials.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { Pod, Secret } from '../../kube/core.ts';
import { type Job, labelsOf, ownerOf, workerContainer } from './labels.ts';
import { withMount } from './pod.ts';

export function desiredSecret(job: Job, name: string, { certificate, privateKey }: Credentials): Secret {
  return {
    apiVersion: 'v1',
    kind: 'Secret',
    metadata: { name, namespace: job.namespace, labels: labelsOf(job, 'worker'), ownerReferences: [ownerOf(job)] },
    type: 'kubernetes.io/tls',
    immutable: true,
    data: { [credentialsFiles.certificate]: btoa(certificate), [credentialsFiles.privateKey]: btoa(privateKey) },
  };
}

/** Gives the job's Secret and its status token to the worker's container only. */
export function withCredentials(pod: Pod, { secretName, certificateSha256, statusToken }: CredentialsReference): Pod {
  const { volume: name, path, variable, digestVariable } = credentialsMount;
  // Root owns the files. Keep the default, world-readable mode, so that the worker can read them without an fsGroup.
  return withMount(pod, { name, secret: { secretName } }, path, [
    { name: variable, value: path },
    { name: digestVariable, value: certificateSha256 },
    ...(statusToken === undefined ? [] : [{ name: statusTokenVariable, value: statusToken }]),
  ]);
}

/**
 * Returns `status` with the token that the job's workers demand, which is that of the first pod that has one. An older
 * CRD drops the token from the status, while the workers go on demanding it.
 */
export function withStatusTokenOf(workers: readonly Pod[], status: TrainingJobStatus): TrainingJobStatus {
  const tokenOf = (pod: Pod) => workerContainer(pod)?.env?.find(({ name }) => name === statusTokenVariable)?.value;
  const statusToken = workers.values().map(tokenOf).find(Boolean);
  if (statusToken === undefined || statusToken === status.credentials?.statusToken) return status;
  const { data: credentials } = credentialsReference.safeParse({ ...status.credentials, statusToken });
  return credentials === undefined ? status : { ...status, credentials };
}
