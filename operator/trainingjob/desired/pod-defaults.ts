import type { Container, Pod } from '../../kube/core.ts';

/** Lets the non-root worker write to new volumes: the kubelet makes the volumes writable for the group `fsGroup`. */
export const volumeAccess = {
  fsGroup: 1000,
  // With the default policy, the kubelet would chown every checkpoint on each start.
  fsGroupChangePolicy: 'OnRootMismatch',
} as const;

/** Writable directories of a worker, whose root file system is read-only. */
const scratch = [
  { name: 'worker-tmp', mountPath: '/tmp', emptyDir: {} },
  // NCCL connects the ranks of a pod through /dev/shm and can fail with the default size of 64 MiB. This volume has no
  // sizeLimit, so the kubelet caps it at the pod's memory limit or the node's memory. Files in the volume count toward
  // the container's memory.
  { name: 'worker-shm', mountPath: '/dev/shm', emptyDir: { medium: 'Memory' } },
] as const;

/** The kubelet copies the log tail of a failed container to the pod status, so the operator needs no log access. */
const logFallback = { terminationMessagePolicy: 'FallbackToLogsOnError' };

/**
 * Adds defaults so that a worker pod meets the restricted Pod Security Standard. Fields set in the template take
 * precedence. Mounts are merged by path and volumes by name, so a template can define `worker-shm` to set its size.
 * Only the worker (the first container) gets a read-only root file system and the scratch volumes.
 */
export function withPodDefaults(spec: Pod['spec']): Pod['spec'] {
  const [worker, ...sidecars] = spec.containers;
  if (worker === undefined) return spec;
  const volumes = spec.volumes ?? [];
  const mounts = worker.volumeMounts ?? [];
  const missing = scratch.filter(({ mountPath }) => !mounts.some((mount) => samePath(mount.mountPath, mountPath)));
  const ours = missing.filter(({ name }) => !volumes.some((volume) => volume.name === name));
  const { initContainers } = spec;
  return {
    // Workers find each other through cluster DNS, which hostNetwork pods do not use by default.
    ...(spec.hostNetwork === true && { dnsPolicy: 'ClusterFirstWithHostNet' }),
    ...spec,
    securityContext: podSecurity(spec),
    volumes: [...volumes, ...ours.map(({ name, emptyDir }) => ({ name, emptyDir }))],
    ...(initContainers && { initContainers: initContainers.map((one) => secured({ ...logFallback, ...one })) }),
    containers: [
      {
        ...logFallback,
        ...secured(worker, { readOnlyRootFilesystem: true }),
        volumeMounts: [...mounts, ...missing.map(({ name, mountPath }) => ({ name, mountPath }))],
      },
      ...sidecars.map((sidecar) => secured(sidecar)),
    ],
  };
}

function podSecurity({ securityContext: given, volumes }: Pod['spec']): NonNullable<Pod['spec']['securityContext']> {
  const hasClaim = volumes?.some((volume) => (volume.persistentVolumeClaim ?? undefined) !== undefined);
  return {
    ...(given?.runAsUser === 0 ? {} : { runAsNonRoot: true }),
    seccompProfile: { type: 'RuntimeDefault' },
    ...(hasClaim ? volumeAccess : {}),
    ...given,
  };
}

/** Adds restricted security defaults. If the container asks to be root or privileged, omits conflicting defaults. */
function secured(container: Container, more: Container['securityContext'] = {}): Container {
  const given = container.securityContext;
  const added = given?.capabilities?.add ?? [];
  const isPrivileged = given?.privileged === true || added.some((name) => /^(CAP_)?SYS_ADMIN$/.test(name));
  return {
    ...container,
    securityContext: {
      ...(given?.runAsUser === 0 ? { runAsNonRoot: false } : {}),
      ...(isPrivileged ? {} : { allowPrivilegeEscalation: false }),
      ...more,
      ...given,
      capabilities: { drop: ['ALL'], ...given?.capabilities },
    },
  };
}

function samePath(left: string, right: string): boolean {
  return left.replace(/(?<!\/)\/+$/, '') === right;
}
