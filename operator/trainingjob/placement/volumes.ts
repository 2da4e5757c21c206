/*
 * Finds a volume that makes a pod unschedulable. The scheduler's message gives only one reason per node, so it may hide
 * this cause. For example, if a node is full and also cannot attach the volume, the message says only that it is full.
 */
import type { PersistentVolume, Pod } from '../../kube/core.ts';
import { lossOfNode } from '../failure/lost-nodes.ts';
import type { Observed } from '../observe.ts';
import { selectsNode } from './competition.ts';

/** `namespace/name` of the claim to which a volume is bound. */
export function claimKeyOf({ spec }: PersistentVolume): string | undefined {
  return spec?.claimRef && `${spec.claimRef.namespace}/${spec.claimRef.name}`;
}

/**
 * Returns the name of a PVC that keeps `pod` from being scheduled, because no usable node can attach the PVC's volume.
 * A node is usable if it matches the pod's node selector and affinity and has not been lost.
 */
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
