/** The variables of `env` that locate the installed engines and configure the GPU and the sanitizers. */
export function engineEnvOf(env: NodeJS.ProcessEnv): Record<string, string> {
  const pattern = /^(HOME|XDG_CACHE_HOME|LD_PRELOAD|LD_LIBRARY_PATH|[A-Z]+SAN_OPTIONS|(HAYATE|XLA|NCCL|CUDA)_.*)$/;
  return Object.fromEntries(Object.entries(env).filter(([name]) => pattern.test(name))) as Record<string, string>;
}
