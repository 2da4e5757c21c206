/*
 * Finds a volume that makes a pod unschedulable. The scheduler's message may not reveal this cause, because it gives
 * only one reason per node. If the nodes that cannot attach the volume are also full, it says only that they are full.
 */
import type { PersistentVolume, Pod } from '../../kube/core.ts';
import { lossOfNode } from '../failure/lost-nodes.ts';
import type { Observed } from '../observe.ts';
import { selectsNode } from './competition.ts';

export function claimKeyOf({ spec }: PersistentVolume): string | undefined {
  return spec?.claimRef && `${spec.claimRef.namespace}/${spec.claimRef.name}`;
}

/** Returns a PVC of the pod whose volume no usable node can attach. A usable node suits the pod and is not lost. */
export function strandedClaimOf(pod: Pod, { nodes, volumes }: Observed): string | undefined {
  const claims = (pod.spec.volumes ?? []).flatMap(({ persistentVolumeClaim: claim }) => claim?.claimName ?? []);
  if (nodes === undefined || claims.length === 0) return undefined;
  const usable = nodes.list().filter((node) => selectsNode(pod.spec, node) && !lossOfNode(nodes, node.metadata.name));
  // If no node matches the pod even without its volumes, the volumes are not the cause.
  if (usable.length === 0) return undefined;
  const isOutOfReach = ({ spec }: PersistentVolume) => {
    const required = spec?.nodeAffinity?.required;
    if (required === undefined) return false;
    const affinity = { nodeAffinity: { requiredDuringSchedulingIgnoredDuringExecution: required } };
    return !usable.some((node) => selectsNode({ affinity }, node));
  };
  return claims.find((name) => {
    // Check every volume that refers to the claim. There may be several, since a released volume keeps its `claimRef`.
    const candidates = volumes?.indexed(`${pod.metadata.namespace}/${name}`) ?? [];
    return candidates.length > 0 && candidates.every(isOutOfReach);
  });
}
