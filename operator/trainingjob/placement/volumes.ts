/*
 * Finds a volume that keeps a pod from all nodes. The scheduler reports only the first reason for which it rejects a
 * node, so it does not mention the volume while the other nodes are full.
 */
import type { PersistentVolume, Pod } from '../../kube/core.ts';
import { lossOfNode } from '../failure/lost-nodes.ts';
import type { Observed } from '../observe.ts';
import { selectsNode } from './competition.ts';

/** `namespace/name` of the claim to which a volume is bound. */
export function claimKeyOf({ spec }: PersistentVolume): string | undefined {
  return spec?.claimRef && `${spec.claimRef.namespace}/${spec.claimRef.name}`;
}

/** The name of a claim of the pod whose volume can be attached only to nodes that are lost, or that the pod avoids. */
export function strandedClaimOf(pod: Pod, { nodes, volumes }: Observed): string | undefined {
  const claims = (pod.spec.volumes ?? []).flatMap(({ persistentVolumeClaim: claim }) => claim?.claimName ?? []);
  if (nodes === undefined || claims.length === 0) return undefined;
  const usable = nodes.list().filter((node) => selectsNode(pod.spec, node) && !lossOfNode(nodes, node.metadata.name));
  // If no node suits the pod at all, its volumes are not to blame.
  if (usable.length === 0) return undefined;
  const isOutOfReach = ({ spec }: PersistentVolume) => {
    const required = spec?.nodeAffinity?.required;
    if (required === undefined) return false;
    const affinity = { nodeAffinity: { requiredDuringSchedulingIgnoredDuringExecution: required } };
    return !usable.some((node) => selectsNode({ affinity }, node));
  };
  return claims.find((name) => {
    // Several volumes may name the claim, because a released volume still names its former claim.
    const candidates = volumes?.indexed(`${pod.metadata.namespace}/${name}`) ?? [];
    return candidates.length > 0 && candidates.every(isOutOfReach);
  });
}
