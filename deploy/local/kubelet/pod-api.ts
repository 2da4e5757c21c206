import type { KubeClient } from '@hayate/operator/kube/client.ts';
import { systemClock } from '@hayate/operator/kube/clock.ts';
import { podResource } from '@hayate/operator/kube/core.ts';
import { isConflict, isNotFound } from '@hayate/operator/kube/errors.ts';
import type { KubeObject } from '@hayate/operator/kube/object.ts';
import { Reflector } from '@hayate/operator/kube/reflector.ts';
import { type ConfigurationSource, configurationResource, decodeData } from './inputs/configuration.ts';
import type { PodApi } from './kubelet.ts';
import type { Pod } from './pod.ts';

/** The kubelet's API requests. Each write includes the pod's uid, so it cannot change a newer pod of that name. */
export function podApi(client: KubeClient, random: () => number, onProblem: (message: string) => void): PodApi {
  return {
    async watch(onPod, onGone) {
      const reflector = new Reflector<Pod>({
        client,
        resource: podResource,
        namespace: undefined,
        clock: systemClock,
        random,
        onError: (error) => onProblem(`watching pods: ${(error as Error).message}`),
      });
      reflector.onChange((change) => (change.kind === 'delete' ? onGone : onPod)(change.object));
      reflector.start();
      await reflector.waitForSync();
      return { stop: () => reflector.close() };
    },
    bind(pod, nodeName) {
      const { namespace, name, uid } = pod.metadata;
      const target = { apiVersion: 'v1', kind: 'Node', name: nodeName };
      const binding = { apiVersion: 'v1', kind: 'Binding', metadata: { namespace, name, uid }, target };
      return unlessGone(client.bind(podResource, binding));
    },
    annotate(pod, annotations) {
      const { namespace, name, uid } = pod.metadata;
      return unlessGone(client.mergePatch(podResource, namespace, name, { metadata: { uid, annotations } }));
    },
    writeStatus(pod, status) {
      const { namespace, name, uid } = pod.metadata;
      return unlessGone(client.patchStatus(podResource, namespace, name, { metadata: { uid }, status }));
    },
    readValues: (pod, source) => readSource(client, pod.metadata.namespace, source),
    async remove(pod) {
      const { namespace, name, uid } = pod.metadata;
      await unlessGone(client.delete(podResource, namespace, name, { uid, gracePeriodSeconds: 0 }));
    },
  };
}

/** Reads the data of a ConfigMap or Secret. Resolves to undefined if the object does not exist. */
export async function readSource(client: Pick<KubeClient, 'get'>, namespace: string, source: ConfigurationSource) {
  try {
    type Stored = KubeObject & { data?: Record<string, string> };
    const { data } = await client.get<Stored>(configurationResource(source.kind), namespace, source.name);
    return decodeData(source.kind, data);
  } catch (error) {
    if (isNotFound(error)) return undefined;
    throw error;
  }
}

/** Awaits a write to a pod, and ignores the error if the pod was deleted or recreated. */
async function unlessGone(write: Promise<unknown>): Promise<void> {
  try {
    await write;
  } catch (error) {
    if (!isNotFound(error) && !isConflict(error)) throw error;
  }
}
