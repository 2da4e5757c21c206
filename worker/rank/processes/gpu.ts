/**
 * Returns the CUDA_VISIBLE_DEVICES value for local rank `process`, or undefined if there are too few GPUs.
 *
 * NVIDIA_VISIBLE_DEVICES is used only if it lists UUIDs (`GPU-…`, `MIG-…`). A privileged container also sees other
 * containers' GPUs, so it needs these UUIDs. GPU indexes are ignored, because containers renumber GPUs from 0.
 */
export function gpuOf(process: number, env: NodeJS.ProcessEnv): string | undefined {
  const names = env['CUDA_VISIBLE_DEVICES'] ?? namesIn(env['NVIDIA_VISIBLE_DEVICES']);
  if (names === undefined) return String(process);
  const name = names.split(',')[process]?.trim();
  return name === '' ? undefined : name;
}

/** Returns `text` if it is a list of GPU UUIDs only. */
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
