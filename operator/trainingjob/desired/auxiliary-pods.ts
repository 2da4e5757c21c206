/** Reservations and probes are auxiliary pods: they request no resources, so they fit beside any worker. */
import { defaultWorkerName } from '@hayate/crds/pod-template.ts';
import { probeVariable } from '@hayate/crds/waiting.ts';
import { configVariable } from '@hayate/crds/worker-config.ts';
import type { Container, Pod } from '../../kube/core.ts';
import { workerContainer } from '../restart.ts';
import { type Job, probeLabels } from './labels.ts';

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

/** Builds a pod with the image, tolerations and security settings of `worker`, so that it is admitted like `worker`. */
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

export interface ProbeTest {
  test: 'Pull' | 'Request' | 'Sandbox';
  /** The image to pull, or the URL to request. */
  target: string;
}

/** Builds a pod that runs a test on `node`, with the network of `worker`. See phases/probes.ts. */
export function probePod(job: Job, worker: Pod, name: string, node: string, { test, target }: ProbeTest): Pod {
  const { hostNetwork, hostAliases, dnsPolicy, dnsConfig, runtimeClassName, tolerations = [] } = worker.spec;
  const network = { hostNetwork, hostAliases, dnsPolicy, dnsConfig, runtimeClassName };
  // Kueue may add a scheduling gate to the probe, and a gated pod must not have a `nodeName`.
  const nodeSelectorTerms = [{ matchFields: [{ key: 'metadata.name', operator: 'In', values: [node] }] }];
  const spec = {
    ...network,
    affinity: { nodeAffinity: { requiredDuringSchedulingIgnoredDuringExecution: { nodeSelectorTerms } } },
    // Someone may already have cordoned a broken node.
    tolerations: [
      ...tolerations,
      { key: 'node.kubernetes.io/unschedulable', operator: 'Exists', effect: 'NoSchedule' },
    ],
    restartPolicy: 'Never',
  } as Pod['spec'];
  if (test !== 'Request') {
    // The image need not have the command `true`, because even a failed start proves the pull and the sandbox.
    const image = test === 'Pull' ? { image: target, imagePullPolicy: 'Always' } : { imagePullPolicy: 'Never' };
    return auxiliaryPod(worker, { name, labels: probeLabels, spec, container: { ...image, command: ['true'] } });
  }

  // A request needs the worker's credentials, proxy settings and certificates, but none of its data volumes.
  const { env = [], envFrom = [], volumeMounts = [] } = workerContainer(worker) ?? {};
  const volumes = (worker.spec.volumes ?? []).filter((each) => each.secret || each.configMap || each.projected);
  // The URL may come from the training program. Escape `$`, so that the kubelet expands no secret into the URL, and
  // copy the template's labels, so that the same NetworkPolicies restrict the request.
  const url = { name: probeVariable, value: target.split('$').join('$$') };
  const labels = { ...job.spec.workers.template.metadata?.labels, ...probeLabels };
  const container = {
    imagePullPolicy: 'IfNotPresent',
    env: [...env.filter((each) => each.name !== configVariable), url],
    envFrom,
    volumeMounts: volumeMounts.filter((mount) => volumes.some((each) => each.name === mount.name)),
  };
  return auxiliaryPod(worker, { name, labels, spec: { ...spec, volumes }, container });
}
