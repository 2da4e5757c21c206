/**
 * Pods of a local cluster share 127.0.0.1, so the local kubelet maps each container port to a unique host port, like
 * `docker run --publish-all`. See docs/design/local-mode.md.
 */

/** IP address of every pod of a local cluster, and of no pod on Kubernetes. */
export const localPodIp = '127.0.0.1';

/** Host ports by container port. */
export type HostPorts = Readonly<Record<number, number>>;

/** Environment variable with a local pod's {@link HostPorts} as JSON. */
export const hostPortsVariable = 'HAYATE_HOST_PORTS';

/** Key of the pod annotation whose value is the host port of `containerPort`. */
export function hostPortAnnotation(containerPort: number | string): string {
  return `hayate.dev/host-port-${containerPort}`;
}

interface AnnotatedPod {
  metadata: { annotations?: Readonly<Record<string, string>> | undefined };
  status?: { podIP?: string };
}

/** The port on the pod's IP address at which clients reach `containerPort`. */
export function publishedPort({ metadata, status }: AnnotatedPod, containerPort: number): number {
  // Ignore the annotation on Kubernetes, where it could only come from a template and redirect the operator.
  if (status?.podIP !== localPodIp) return containerPort;
  return Number(metadata.annotations?.[hostPortAnnotation(containerPort)] ?? containerPort);
}
