import { labels } from '@hayate/crds/worker-config.ts';
import { portsOf } from '@hayate/crds/worker-ports.ts';
import type { NetworkPolicy } from '../../kube/core.ts';
import { type Job, labelsOf, ownerOf } from './labels.ts';

export function networkPolicyName(job: Pick<Job, 'name'>): string {
  return `${job.name}-workers`;
}

/**
 * Returns a NetworkPolicy that keeps other pods away from NCCL, which has no authentication. The job's own pods may
 * connect to any port, because NCCL uses ephemeral ports. Anyone may connect to the metrics port.
 */
export function desiredNetworkPolicy(job: Job): NetworkPolicy {
  const podSelector = { matchLabels: { [labels.job]: job.name } };
  return {
    apiVersion: 'networking.k8s.io/v1',
    kind: 'NetworkPolicy',
    metadata: {
      name: networkPolicyName(job),
      namespace: job.namespace,
      labels: labelsOf(job, 'worker'),
      ownerReferences: [ownerOf(job)],
    },
    spec: {
      podSelector,
      policyTypes: ['Ingress'],
      ingress: [{ from: [{ podSelector }] }, { ports: [{ port: portsOf(job.spec).metrics, protocol: 'TCP' }] }],
    },
  };
}
