import { configVariable } from '@hayate/crds/worker-config.ts';

/**
 * Number of threads that one op may use: the cores divided by the ranks that share them, at least 1. With a hosts file
 * (HAYATE_HOSTS_FILE) all ranks of the job share this machine. Without one, only the ranks of the same worker share its
 * cores. HAYATE_NATIVE_THREADS overrides the number.
 */
export function opThreads(env: Readonly<Record<string, string | undefined>>, cores: number): number {
  const requested = Number(env['HAYATE_NATIVE_THREADS']);
  if (Number.isInteger(requested) && requested > 0) return requested;
  const isShared = env['HAYATE_HOSTS_FILE'] !== undefined;
  return Math.max(1, Math.floor(cores / localRankCount(env[configVariable], isShared)));
}

/** Number of ranks that share the cores. An invalid configuration is tolerated here and reported elsewhere. */
function localRankCount(document: string | undefined, isShared: boolean): number {
  try {
    const { worldSize, processesPerWorker = 1 } = JSON.parse(document ?? '') as Record<string, unknown>;
    const ranks = isShared ? worldSize : processesPerWorker;
    return typeof ranks === 'number' && ranks >= 1 ? ranks : Infinity;
  } catch {
    return isShared ? Infinity : 1;
  }
}
