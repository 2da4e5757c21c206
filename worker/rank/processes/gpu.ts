type Env = Readonly<Record<string, string | undefined>>;

/**
 * Value of CUDA_VISIBLE_DEVICES with which process number `process` sees one GPU only: of the GPUs visible in `env`, the one with
 * the same number. Undefined if fewer GPUs are visible.
 *
 * Inside a container GPUs are numbered from 0, whatever their numbers are on the host. So numbers in NVIDIA_VISIBLE_DEVICES
 * do not help here, and neither does `all`. UUIDs (`GPU-…`, `MIG-…`) are valid everywhere, and are needed in a privileged
 * container, which also sees the GPUs of other containers.
 */
export function gpuOf(process: number, env: Env): string | undefined {
  const names = env['CUDA_VISIBLE_DEVICES'] ?? namesIn(env['NVIDIA_VISIBLE_DEVICES']);
  if (names === undefined) return String(process);
  const name = names.split(',')[process]?.trim();
  return name === '' ? undefined : name;
}

/** Returns `text` if it is a list of GPU UUIDs only. */
function namesIn(text: string | undefined): string | undefined {
  return text?.split(',').every((name) => /^(?:GPU|MIG)-/.test(name.trim())) === true ? text : undefined;
}

/** Says what to do if a worker sees fewer GPUs than it has processes; undefined if there are enough. */
export function missingGpus(processes: number, env: Env): string | undefined {
  let shown = 0;
  while (shown < processes && gpuOf(shown, env) !== undefined) shown += 1;
  if (shown === processes) return undefined;
  return `the worker has ${processes} processes that need one GPU each, but sees ${shown === 0 ? 'none' : `only ${shown}`}; give its container as many GPUs as processes, or set workers.processesPerWorker to ${Math.max(1, shown)}`;
}
