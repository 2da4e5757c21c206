/** Reservations and probes are auxiliary pods: they request no resources, so they fit beside any worker. */
import { defaultWorkerName } from '@hayate/crds/pod-template.ts';
import type { Container, Pod } from '../../kube/core.ts';
import { workerContainer } from '../restart.ts';

interface Additions {
  name: string;
  /**
   * Omit the labels that contain the job's name. The workers may use those labels in an anti-affinity rule, which would
   * then keep the workers and the auxiliary pod apart.
   */
  labels: Record<string, string>;
  spec: Partial<Pod['spec']>;
  container: Partial<Container>;
}

/** Builds a pod that admission control and the nodes accept like `worker`, with the image of `worker`. */
export function auxiliaryPod(worker: Pod, { name, labels, spec, container }: Additions): Pod {
  const { namespace, ownerReferences } = worker.metadata;
  const { tolerations, priorityClassName, serviceAccountName, imagePullSecrets, securityContext } = worker.spec;
  const inherited = { tolerations, priorityClassName, serviceAccountName, imagePullSecrets, securityContext };
  const original = workerContainer(worker);
  // Request zero CPU and memory explicitly. If a ResourceQuota limits a resource, Kubernetes refuses every pod that
  // does not specify an amount of that resource.
  const zeros = (amounts = {}) =>
    Object.fromEntries(['cpu', 'memory'].flatMap((resource) => (resource in amounts ? [[resource, '0']] : [])));
  const defaults = {
    name: defaultWorkerName,
    image: original?.image,
    resources: { requests: zeros(original?.resources?.requests), limits: zeros(original?.resources?.limits) },
    securityContext: original?.securityContext,
  };
  return {
    apiVersion: 'v1',
    kind: 'Pod',
    metadata: { name, namespace, labels, ownerReferences },
    spec: {
      ...inherited,
      automountServiceAccountToken: false,
      terminationGracePeriodSeconds: 0,
      ...spec,
      containers: [{ ...defaults, ...container }],
    },
  } as Pod;
}
