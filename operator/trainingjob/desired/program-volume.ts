import { type ProgramSpec, programMount } from '@hayate/crds/program.ts';
import type { Container, Pod, Volume } from '../../kube/core.ts';

/** If the training program is in a ConfigMap, mounts it in the worker's container. */
export function withProgram({ configMap }: ProgramSpec, pod: Pod): Pod {
  const [worker, ...others] = pod.spec.containers;
  if (configMap === undefined || worker === undefined) return pod;
  const { volume: name, path, variable } = programMount;
  const mounted: Container = {
    ...worker,
    env: [...(worker.env ?? []), { name: variable, value: path }],
    volumeMounts: [...(worker.volumeMounts ?? []), { name, mountPath: path, readOnly: true }],
  };
  const volumes = [...(pod.spec.volumes ?? []), { name, configMap } as Volume];
  return { ...pod, spec: { ...pod.spec, volumes, containers: [mounted, ...others] } };
}

/** Strips the ConfigMap reference, so that workers do not treat a renamed ConfigMap as a changed program. */
export function withoutMount({ builtin, module }: ProgramSpec): ProgramSpec {
  return { builtin, module };
}
