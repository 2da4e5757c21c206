import type { ObjectMeta } from '@hayate/crds/object-meta.ts';
import type { Pod as AnyPod, Container } from '@hayate/operator/kube/core.ts';

export interface Pod extends AnyPod {
  metadata: ObjectMeta & { namespace: string; uid: string };
}

export type Probe = NonNullable<Container['livenessProbe']>;

/** Returns `namespace/name`. Unlike the UID, this key stays the same when a pod is recreated. */
export function podKey(pod: Pod): string {
  return `${pod.metadata.namespace}/${pod.metadata.name}`;
}
