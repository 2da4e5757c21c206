/**
 * Pods of a local cluster share 127.0.0.1, so the local kubelet maps each container port to a unique host port, like
 * `docker run --publish-all`. See docs/design/local-mode.md.
 */

/** The IP address that all pods of a local cluster share. A pod on Kubernetes never has this address. */
export const localPodIp = '127.0.0.1';

/** Host ports by container port. */
export type HostPorts = Readonly<Record<number, number>>;

/** Environment variable with a local pod's {@link HostPorts} as JSON. */
export const hostPortsVariable = 'HAYATE_HOST_PORTS';

export function hostPortAnnotation(containerPort: number | string): string {
  return `hayate.dev/host-port-${containerPort}`;
}

interface AnnotatedPod {
  metadata: { annotations?: Readonly<Record<string, string>> | undefined };
  status?: { podIP?: string };
}

/** Returns the port that clients must connect to: the mapped host port in a local cluster, or else `containerPort`. */
export function publishedPort({ metadata, status }: AnnotatedPod, containerPort: number): number {
  // On Kubernetes, ignore the host port annotation. A pod template could set it to misdirect the operator's requests.
  if (status?.podIP !== localPodIp) return containerPort;
  return Number(metadata.annotations?.[hostPortAnnotation(containerPort)] ?? containerPort);
}
