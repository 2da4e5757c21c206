import type { ObjectMeta } from '@hayate/crds/object-meta.ts';
import type { Pod as AnyPod, Container } from '@hayate/operator/kube/core.ts';

/** A stored pod, which always has a namespace and a UID. */
export interface Pod extends AnyPod {
  metadata: ObjectMeta & { namespace: string; uid: string };
}

export type Probe = NonNullable<Container['livenessProbe']>;

/** Returns `namespace/name`. Unlike the UID, it is the same for a recreated pod. */
export function podKey(pod: Pod): string {
  return `${pod.metadata.namespace}/${pod.metadata.name}`;
}
