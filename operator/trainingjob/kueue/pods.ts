import type { Pod } from '../../kube/core.ts';
import { type KueueCaches, kueueGroup, type PodSetUpdate, topologyLevels, type Workload } from '../../kube/kueue.ts';
import type { Action } from '../decision.ts';
import { podSetName } from './workload.ts';

/* Applies Kueue's admission of a Workload to the job's pods. Source: sigs.k8s.io/kueue v0.19, pkg/podset. */

const admissionGate = `${kueueGroup}/admission`;
const topologyGate = `${kueueGroup}/topology`;
/**
 * If a namespace has a default LocalQueue, Kueue would also queue each of the job's pods on its own. This annotation
 * prevents that second queueing. Kueue's pod integration still adds scheduling gates to an annotated pod, and the
 * operator must remove those gates.
 */
const parentAnnotation = `${kueueGroup}/pod-suspending-parent`;

export function flavorsOf({ status }: Workload): string[] {
  return [...new Set(Object.values(status?.admission?.podSetAssignments[0]?.flavors ?? {}))];
}

/**
 * Confines a pod to the nodes of the Workload's ResourceFlavors. With topology-aware scheduling, it also adds a
 * scheduling gate. Kueue removes the gate once it has assigned the pod to a topology domain.
 */
export function withAdmission(pod: Pod, workload: Workload, { flavors }: KueueCaches): Pod {
  const hasTopology = topologyLevels(workload) !== undefined;
  const isImplicit = !Object.keys(pod.metadata.annotations ?? {}).some(
    (key) => key.includes('/podset-') && key.includes('topology'),
  );
  const updates: PodSetUpdate[] = [
    { ...pod.metadata, ...pod.spec },
    ...flavorsOf(workload).map((name) => {
      const { nodeLabels, tolerations } = flavors.store.get(`/${name}`)?.spec ?? {};
      return { nodeSelector: nodeLabels, tolerations };
    }),
    ...(workload.status?.admissionChecks ?? []).flatMap(({ podSetUpdates = [] }) => podSetUpdates),
    {
      labels: { [`${kueueGroup}/podset`]: podSetName },
      annotations: {
        [parentAnnotation]: 'hayate.dev/trainingjob',
        [`${kueueGroup}/workload`]: workload.metadata.name,
        ...(hasTopology && isImplicit && { [`${kueueGroup}/podset-unconstrained-topology`]: 'true' }),
      },
    },
  ];
  const merged = (field: 'labels' | 'annotations' | 'nodeSelector') =>
    Object.fromEntries(updates.flatMap((update) => Object.entries(update[field] ?? {})));
  return {
    ...pod,
    metadata: { ...pod.metadata, labels: merged('labels'), annotations: merged('annotations') },
    spec: {
      ...pod.spec,
      nodeSelector: merged('nodeSelector'),
      tolerations: updates.flatMap(({ tolerations }) => tolerations ?? []),
      ...(hasTopology && { schedulingGates: [...(pod.spec.schedulingGates ?? []), { name: topologyGate }] }),
    },
  };
}

/** Removes the scheduling gates that Kueue's pod integration has added. See {@link parentAnnotation}. */
export function ungate(pods: readonly Pod[], workload: Workload): Action[] {
  const ours = topologyLevels(workload) === undefined ? [admissionGate, topologyGate] : [admissionGate];
  return pods.flatMap(({ metadata, spec }): Action[] => {
    const gates = spec.schedulingGates ?? [];
    const { name, resourceVersion, annotations, deletionTimestamp } = metadata;
    const schedulingGates = gates.filter((gate) => !ours.includes(gate.name));
    if (schedulingGates.length === gates.length || !annotations?.[parentAnnotation] || deletionTimestamp) return [];
    return [{ kind: 'patchPod', name, patch: { metadata: { resourceVersion }, spec: { schedulingGates } } }];
  });
}
