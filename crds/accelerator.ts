import { z } from 'zod';
import type { Rule } from './cel-rule.ts';

export const gpuResource = 'nvidia.com/gpu';

interface Workers {
  resourceName: string;
  template: { spec?: { containers?: Container[] | undefined } | undefined };
}

interface Container {
  resources?: { limits?: Record<string, unknown> | undefined; claims?: unknown[] | undefined } | undefined;
}

/** Matches GPU and MIG resource names: `amd.com/gpu`, `gpu.intel.com/i915`, `nvidia.com/mig-1g.10gb`. */
const gpuName = /gpu|\/mig-/;

/** Returns the worker container's resource limits as strings, because a manifest may write a quantity as a number. */
function limitsOf({ template }: Workers): Map<string, string> {
  const limits = Object.entries(template.spec?.containers?.[0]?.resources?.limits ?? {});
  return new Map(limits.map(([name, count]) => [name, typeof count === 'string' ? count : JSON.stringify(count)]));
}

function gpuLimits(workers: Workers): [string, string][] {
  return [...limitsOf(workers)].filter(isGpu);
}

function isGpu([name, count]: [string, string]): boolean {
  return gpuName.test(name) && count !== '0';
}

/**
 * Returns the name of the extended resource that each worker process gets. This is `resourceName` if set, or else
 * `nvidia.com/gpu` if the worker container has a limit for that resource. Otherwise returns an empty string.
 */
export function acceleratorOf(workers: Workers): string {
  if (workers.resourceName !== '') return workers.resourceName;
  return gpuLimits(workers).some(([name]) => name === gpuResource) ? gpuResource : '';
}

/**
 * Whether the workers get their GPUs by Dynamic Resource Allocation (KEP-4381): the worker container has resource
 * claims and no GPU extended resource. A manifest does not show a claim's device class, so any claim counts as a GPU.
 * If a claim is not a GPU, the worker fails at startup, which is better than silently leaving GPUs idle.
 */
export function claimsGpus(workers: Workers): boolean {
  const claims = workers.template.spec?.containers?.[0]?.resources?.claims ?? [];
  return claims.length > 0 && acceleratorOf(workers) === '';
}

export function deviceOf(workers: Workers): 'cpu' | 'gpu' {
  return acceleratorOf(workers) !== '' || claimsGpus(workers) ? 'gpu' : 'cpu';
}

const count = z
  .union([z.number().multipleOf(1), z.string()])
  .optional()
  .meta({ 'x-kubernetes-int-or-string': true });
const otherGpus = ['amd.com/gpu', 'gpu.intel.com/i915', 'gpu.intel.com/xe'] as const;

/** Container resource limits. Any resource name is accepted, but CEL rules can read only the names listed here. */
export const limits = z.looseObject({
  [gpuResource]: count,
  ...(Object.fromEntries(otherGpus.map((name) => [name, count])) as Record<(typeof otherGpus)[number], typeof count>),
});

/** Builds CEL expressions about the worker container's limits and claims. `workers` is the CEL path of spec.workers. */
function resourcesIn(workers: string) {
  const spec = `${workers}.template.spec`;
  const first = `${spec}.containers[0]`;
  const hasResources = [
    `has(${spec})`,
    `has(${spec}.containers)`,
    `size(${spec}.containers) > 0`,
    `has(${first}.resources)`,
  ].join(' && ');
  const exist = `${hasResources} && has(${first}.resources.limits)`;
  const hasClaims = `${hasResources} && has(${first}.resources.claims) && size(${first}.resources.claims) > 0`;
  // Escape `.` and `/` in the resource name, because CEL does not allow these characters in an identifier.
  const path = (name: string) =>
    `${first}.resources.limits.${name.replaceAll('.', '__dot__').replaceAll('/', '__slash__')}`;
  return {
    exist,
    hasClaims,
    has: (name: string) => `has(${path(name)})`,
    text: (name: string) => `string(${path(name)})`,
  };
}

/** CEL expression: the worker container requests NVIDIA GPUs or has resource claims. */
export function requestsGpu(workers: string): string {
  const { exist, hasClaims, has, text } = resourcesIn(workers);
  return `((${exist} && ${has(gpuResource)} && ${text(gpuResource)} != '0') || (${hasClaims}))`;
}

/** Rejects a GPU limit that the worker would not use. CEL can check only the resources in {@link limits}. */
export const noIdleGpus: Rule<Workers> = {
  rule: idleGpusRule(),
  message:
    "the worker would not use its GPUs: set workers.resourceName to the GPU resource in resources.limits of the worker's container",
  fieldPath: '.resourceName',
  holds: (workers) => workers.resourceName !== '' || gpuLimits(workers).every(([name]) => name === gpuResource),
};

function idleGpusRule(): string {
  const { exist, has, text } = resourcesIn('self');
  const idle = otherGpus.map((name) => `(${has(name)} && ${text(name)} != '0')`);
  return `self.resourceName != '' || !(${exist}) || !(${idle.join(' || ')})`;
}

export const gpuForEachProcess: Rule<Workers & { processesPerWorker: number }> = {
  rule: gpuForEachProcessRule(),
  message:
    "each worker process uses one GPU: set workers.processesPerWorker to the number of GPUs in resources.limits of the worker's container",
  fieldPath: '.processesPerWorker',
  holds: (workers) =>
    [undefined, String(workers.processesPerWorker)].includes(limitsOf(workers).get(acceleratorOf(workers))),
};

function gpuForEachProcessRule(): string {
  const { exist, has, text } = resourcesIn('self');
  const differs = [gpuResource, ...otherGpus].map((name) => {
    const isNamed = `self.resourceName == '${name}'`;
    const isSelected =
      name === gpuResource ? `(${isNamed} || (self.resourceName == '' && ${text(name)} != '0'))` : isNamed;
    return `(${has(name)} && ${isSelected} && ${text(name)} != string(self.processesPerWorker))`;
  });
  return `!(${exist}) || !(${differs.join(' || ')})`;
}
