import { gpuResource } from '@hayate/crds/accelerator.ts';
import type { Pod } from './pod.ts';

/** Allocated GPUs by pod UID. */
export type GpuAllocations = ReadonlyMap<string, readonly string[]>;

/** The GPUs allocated to a pod, possibly none, or the reason why it is unschedulable. */
export type Grant = { ok: true; gpus: readonly string[] } | { ok: false; message: string };

/**
 * Allocates GPUs to a pod, as the scheduler and the device plugin would. Each entry of `gpus` goes to one pod at a
 * time. To let several pods share a GPU, list the GPU several times. Requests for other extended resources always fail.
 */
export function grantGpus(pod: Pod, gpus: readonly string[], held: GpuAllocations): Grant {
  const own = held.get(pod.metadata.uid);
  if (own !== undefined) return { ok: true, gpus: own };
  const asked = extendedResources(pod);
  const free = [...gpus];
  for (const taken of [...held.values()].flat()) free.splice(free.indexOf(taken), 1);
  const lacking = [...asked].filter(([name, count]) => count > (name === gpuResource ? free.length : 0));
  if (lacking.length === 0) return { ok: true, gpus: free.slice(0, asked.get(gpuResource) ?? 0) };
  const insufficient = lacking.map(([name]) => `1 Insufficient ${name}`).join(', ');
  const facts = lacking.map(([name, count]) => {
    const [all, left] = name === gpuResource ? [gpus.length, free.length] : [0, 0];
    return `The pod asks for ${count} ${name}; this machine has ${all}, of which ${left} ${left === 1 ? 'is' : 'are'} free.`;
  });
  return { ok: false, message: [`0/1 nodes are available: ${insufficient}.`, ...facts].join(' ') };
}

/** Returns the extended resource limits of the pod's first container. The local kubelet runs no other container. */
function extendedResources(pod: Pod): Map<string, number> {
  const limits = Object.entries(pod.spec.containers[0]?.resources?.limits ?? {});
  return new Map(
    limits
      .filter(([name]) => name.includes('/') && !/(^|\.)kubernetes\.io\//.test(name))
      .map(([name, count]) => [name, Number(count)] as const)
      .filter(([, count]) => count > 0),
  );
}
