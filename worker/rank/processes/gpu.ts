import { existsSync, readdirSync } from 'node:fs';
import { findGpus } from '../../install/machine.ts';

/** What a container can find out about its GPUs. */
export interface GpuHost {
  /** The UUIDs of the GPUs that it sees, in the order of their PCI addresses. */
  listGpus: () => Promise<string[]>;
  /** The names that the device plugin has mounted, if it passes its GPUs as mounts. */
  mountedNames: string[];
  /** A privileged pod sees all GPUs of its node. */
  isPrivilegedPod: boolean;
}

const mountsDirectory = '/var/run/nvidia-container-devices';

export function thisGpuHost(env: NodeJS.ProcessEnv): GpuHost {
  return {
    // nvidia-smi numbers the GPUs by their PCI addresses.
    listGpus: async () => (await findGpus()).map(({ uuid }) => uuid),
    mountedNames: existsSync(mountsDirectory) ? readdirSync(mountsDirectory) : [],
    // Only a privileged container has the devices of its node, such as the kernel's log.
    isPrivilegedPod: env['KUBERNETES_SERVICE_HOST'] !== undefined && existsSync('/dev/kmsg'),
  };
}

/**
 * Chooses CUDA_VISIBLE_DEVICES for a container that does not set it. The kubelet lists a pod's GPUs in a random order.
 * They are sorted by PCI address, so that equal local ranks share a rail, and a replaced pod sums in the same order.
 * @returns no `devices` if CUDA's own numbering is right, and a `problem` if the pod's GPUs are unknown
 */
export async function chooseGpus(
  processes: number,
  env: NodeJS.ProcessEnv,
  { listGpus, mountedNames, isPrivilegedPod }: GpuHost,
): Promise<{ devices?: string; problem?: string }> {
  if (env['CUDA_VISIBLE_DEVICES'] !== undefined) return {};
  const listed = (env['NVIDIA_VISIBLE_DEVICES'] ?? '').split(',').map((name) => name.trim());
  // The mounts may also include the folders `cdi` and `imex`.
  const mounted = mountedNames.filter((name) => /^(?:GPU-|MIG-|\d)/.test(name));
  const given = mounted.length > 0 ? mounted : listed;
  const areUuids = given.every((name) => /^(?:GPU|MIG)-/.test(name));
  if (!areUuids && !isPrivilegedPod) return {};
  // nvidia-smi can take seconds, and one GPU needs no order.
  if (areUuids && given.length === 1) return { devices: given.join() };
  const seen = await listGpus();
  // Indexes are those of the node, and only a privileged container has the same ones.
  const uuids = areUuids ? given : given.map((index) => (/^\d+$/.test(index) ? seen[Number(index)] : undefined));
  if (uuids.every((uuid) => uuid !== undefined)) {
    // nvidia-smi does not list MIG devices, which keep the order of their names.
    const sorted = uuids.toSorted().sort((a, b) => seen.indexOf(a) - seen.indexOf(b));
    return { devices: sorted.join() };
  }
  if (seen.length <= processes) return {};
  const problem = `the pod is privileged, so it sees all ${seen.length} GPUs of its node, and cannot tell which ${processes} are its own`;
  return { problem: `${problem}; remove privileged, or request all GPUs of the node` };
}

/** Returns the CUDA_VISIBLE_DEVICES value for local rank `process`, or undefined if there are too few GPUs. */
export function gpuOf(process: number, env: NodeJS.ProcessEnv): string | undefined {
  const names = env['CUDA_VISIBLE_DEVICES'];
  if (names === undefined) return String(process);
  const name = names.split(',')[process]?.trim();
  return name === '' ? undefined : name;
}

/** Returns an error message if the worker has fewer GPUs than processes. */
export function missingGpus(processes: number, env: NodeJS.ProcessEnv): string | undefined {
  let shown = 0;
  while (shown < processes && gpuOf(shown, env) !== undefined) shown += 1;
  if (shown === processes) return undefined;
  return `the worker has ${processes} processes that need one GPU each, but sees ${shown === 0 ? 'none' : `only ${shown}`}; give its container as many GPUs as processes, or set workers.processesPerWorker to ${Math.max(1, shown)}`;
}
