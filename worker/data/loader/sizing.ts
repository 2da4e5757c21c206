import { localRankCount } from '../../engine/threads.ts';

type Variables = Record<string, string | undefined>;

/** The environment variable for the container's core count. A rank bound to a NUMA node sees only some of the cores. */
export const containerCoresVariable = 'HAYATE_CONTAINER_CORES';

export interface LoaderLimits {
  ranks: number;
  cores: number;
  /** A fixed number of loader threads. If undefined, threads are started on demand. */
  threads: number | undefined;
}

/** @param cores `os.availableParallelism()`, which honours CPU affinity and the cgroup's CPU limit */
export function loaderLimits(env: Readonly<Variables>, cores: number): LoaderLimits {
  const ranks = localRankCount(env);
  const fixed = env['HAYATE_LOADER_THREADS'] ?? '';
  const threads = /^\d+$/.test(fixed) ? Number(fixed) : undefined;
  return { ranks, cores: Math.max(1, Math.floor(Number(env[containerCoresVariable] ?? cores) / ranks)), threads };
}

/**
 * Enlarges libuv's thread pool, which sharp uses to decode images. By default, the whole process shares four threads.
 * libuv reads UV_THREADPOOL_SIZE only once, so call this on the main thread before any asynchronous file operation.
 */
export function sizeLibuvPool(env: Variables, cores: number): void {
  env['UV_THREADPOOL_SIZE'] ??= String(Math.min(128, Math.max(4, loaderLimits(env, cores).cores)));
}

export interface LoaderLoad {
  threads: number;
  /** Fraction of the time in which the batch queue had room but no batch was ready. */
  starved: number;
  /** Mean event loop utilization of the threads that load samples. */
  utilization: number;
  msPerSample: number;
  /** The estimated memory of one more loader thread, including its copy of the dataset. */
  threadBytes: number;
  availableBytes: number;
}

/** Below this load time per sample, no threads are added, as passing a sample between threads would take longer. */
const minMsPerSample = 0.02;

/** Doubles the loader threads if they are busy and training waits for data. Uses at most half the free memory. */
export function threadsToAdd(load: LoaderLoad, { cores, ranks }: LoaderLimits): number {
  if (load.starved < 0.5 || load.utilization < 0.6 || load.msPerSample < minMsPerSample) return 0;
  const threadsThatFit = Math.floor(load.availableBytes / 2 / ranks / load.threadBytes);
  const total = Math.min(cores, Math.max(2, 2 * load.threads), load.threads + threadsThatFit);
  // Start at least two loader threads or none. A single loader thread would be no faster than loading on this thread.
  return total < 2 ? 0 : total - load.threads;
}
