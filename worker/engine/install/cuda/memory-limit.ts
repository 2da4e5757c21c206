/** Parses HAYATE_GPU_MEMORY_LIMIT_MIB. Returns undefined if there is no limit. */
export function gpuMemoryLimitMib(env: Readonly<Record<string, string | undefined>>): number | undefined {
  const limitMib = Number(env['HAYATE_GPU_MEMORY_LIMIT_MIB']);
  return limitMib > 0 ? limitMib : undefined;
}

/** Returns an error message if the limit exceeds the GPU's memory. */
export function limitProblem(
  limitMib: number | undefined,
  gpu: { name: string; memoryMiB: number },
): string | undefined {
  if (limitMib === undefined || limitMib <= gpu.memoryMiB) return undefined;
  return `HAYATE_GPU_MEMORY_LIMIT_MIB is ${limitMib} and the ${gpu.name} has ${gpu.memoryMiB} MiB; set a smaller limit or none`;
}
