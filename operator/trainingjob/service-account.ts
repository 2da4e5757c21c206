import type { Pod } from '../kube/core.ts';
import type { Job } from './desired/labels.ts';

/**
 * Returns an error message if the job's pods would run with the operator's RBAC permissions.
 * @param operatorAccount the operator's service account, as `namespace/name`
 */
export function serviceAccountProblem(job: Job, operatorAccount: string | undefined): string | undefined {
  const spec = (job.spec.workers.template.spec ?? {}) as Partial<Pod['spec']>;
  // Resolve the name as the API server does: `serviceAccountName`, the deprecated `serviceAccount`, or "default".
  const name = spec.serviceAccountName || spec.serviceAccount || 'default';
  if (`${job.namespace}/${name}` !== operatorAccount) return undefined;
  return `workers.template.spec.serviceAccountName: ${name} is the operator's service account; suspend or recreate the job, and use another one`;
}
