/**
 * Returns the CUDA_VISIBLE_DEVICES value that pins local rank `process` to one of the GPUs visible in `env`, or
 * undefined if there are too few.
 *
 * Containers renumber GPUs from 0, so host indexes and `all` in NVIDIA_VISIBLE_DEVICES are ignored. UUIDs (`GPU-…`,
 * `MIG-…`) are valid everywhere. Privileged containers need them, because they also see other containers' GPUs.
 */
export function gpuOf(process: number, env: NodeJS.ProcessEnv): string | undefined {
  const names = env['CUDA_VISIBLE_DEVICES'] ?? namesIn(env['NVIDIA_VISIBLE_DEVICES']);
  if (names === undefined) return String(process);
  const name = names.split(',')[process]?.trim();
  return name === '' ? undefined : name;
}

function namesIn(text: string | undefined): string | undefined {
  return text?.split(',').every((name) => /^(?:GPU|MIG)-/.test(name.trim())) === true ? text : undefined;
}

/** Returns an error message if the worker has fewer GPUs than processes. */
export function missingGpus(processes: number, env: NodeJS.ProcessEnv): string | undefined {
  let shown = 0;
  while (shown < processes && gpuOf(shown, env) !== undefined) shown += 1;
  if (shown === processes) return undefined;
  return `the worker has ${processes} processes that need one GPU each, but sees ${shown === 0 ? 'none' : `only ${shown}`}; give its container as many GPUs as processes, or set workers.processesPerWorker to ${Math.max(1, shown)}`;
}
