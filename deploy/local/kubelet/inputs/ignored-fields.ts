import { isEmptyDir } from '@hayate/crds/pod-resources.ts';
import type { Pod, Probe } from '../pod.ts';

type PodSpec = Partial<Pick<Pod['spec'], 'containers' | 'initContainers' | 'volumes'>>;

/**
 * Lists the parts of a pod template that the local kubelet ignores. For example, init containers are ignored, because
 * their commands would run on the host's file system. Harmless fields are not listed. An emptyDir or hostPath volume is
 * not listed if the host already provides its mount path.
 */
export function ignoredFields(spec: PodSpec, exists: (path: string) => boolean): string[] {
  const [worker, ...sidecars] = spec.containers ?? [];
  const volumes = (worker?.volumeMounts ?? []).flatMap(({ name, mountPath }) => {
    const volume = spec.volumes?.find((candidate) => candidate.name === name);
    const suitsHost = volume !== undefined && (isEmptyDir(volume) || volume.hostPath?.path === mountPath);
    const isHere = suitsHost && exists(mountPath);
    return isHere ? [] : [`volume ${name} at ${mountPath}`];
  });
  const fields: Readonly<Record<string, unknown>> = {
    ...spec,
    ...worker,
    livenessProbe: ignoredProbe(worker?.livenessProbe),
    startupProbe: ignoredProbe(worker?.startupProbe),
  };
  return [
    ...(spec.initContainers ?? []).map(({ name }) => `init container ${name}`),
    ...sidecars.map(({ name }) => `container ${name}`),
    ...volumes,
    ...ignoredSpecFields.filter((field) => (fields[field] ?? undefined) !== undefined),
  ];
}

const ignoredSpecFields = [
  'workingDir',
  'lifecycle',
  'livenessProbe',
  'startupProbe',
  'activeDeadlineSeconds',
  'hostAliases',
  'schedulingGates',
  'resourceClaims',
];

/** Returns the probe if it is ignored. Only HTTP probes are supported. */
function ignoredProbe(probe: Probe | null | undefined): Probe | undefined {
  return probe?.httpGet === undefined ? (probe ?? undefined) : undefined;
}

export function ignoredFieldsWarning(
  { spec = {} }: { spec?: object | undefined } = {},
  exists: (path: string) => boolean,
): string[] {
  const parts = ignoredFields(spec, exists);
  if (parts.length === 0) return [];
  return [
    `workers are plain processes on one machine, so these parts of the pod template are ignored: ${parts.join(', ')}`,
  ];
}
