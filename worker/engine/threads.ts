import { configVariable } from '@hayate/crds/worker-config.ts';

/**
 * Number of threads that one op may use: `cores` divided by {@link localRankCount}, and at least 1. XLA's own variable
 * PJRT_NPROC overrides the number.
 */
export function intraOpThreads(env: NodeJS.ProcessEnv, cores: number): number {
  const requested = Number(env['PJRT_NPROC']);
  if (Number.isInteger(requested) && requested > 0) return requested;
  return Math.max(1, Math.floor(cores / localRankCount(env)));
}

/**
 * Returns the number of ranks that share the CPU cores. Normally these are the ranks of this worker. If
 * HAYATE_HOSTS_FILE is set, they are all ranks of the job. Does not throw for an invalid config; other code reports it.
 */
export function localRankCount(env: NodeJS.ProcessEnv): number {
  const isShared = env['HAYATE_HOSTS_FILE'] !== undefined;
  try {
    const { worldSize, processesPerWorker = 1 } = JSON.parse(env[configVariable] ?? '') as Record<string, unknown>;
    const ranks = isShared ? worldSize : processesPerWorker;
    return typeof ranks === 'number' && ranks >= 1 ? ranks : Infinity;
  } catch {
    return isShared ? Infinity : 1;
  }
}
