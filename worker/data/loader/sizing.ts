import { localRankCount } from '../../engine/threads.ts';

type Variables = Record<string, string | undefined>;

/** Holds the container's core count. A rank sets the variable before NUMA binding hides some of the cores. */
export const containerCoresVariable = 'HAYATE_CONTAINER_CORES';

export interface LoaderLimits {
  /** Ranks that share this container's cores and memory. */
  ranks: number;
  /** This rank's share of the cores. */
  cores: number;
  /** A fixed number of loader threads. By default, they are started on demand. */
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
 * sharp decodes on libuv's pool, which all threads of a process share and which has four threads by default. libuv
 * reads the variable once, so the main thread must call this before its first asynchronous file operation.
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
  /** Estimated memory of another thread, including its copy of the dataset. */
  threadBytes: number;
  availableBytes: number;
}

/** Samples that load faster than this cost more to pass between threads than to load. */
const minMsPerSample = 0.02;

/** Doubles the pool if training waits for busy threads. New threads may take up to half of the free memory. */
export function threadsToAdd(load: LoaderLoad, { cores, ranks }: LoaderLimits): number {
  if (load.starved < 0.5 || load.utilization < 0.6 || load.msPerSample < minMsPerSample) return 0;
  const threadsThatFit = Math.floor(load.availableBytes / 2 / ranks / load.threadBytes);
  const total = Math.min(cores, Math.max(2, 2 * load.threads), load.threads + threadsThatFit);
  // A single loader thread would be no faster than the data thread.
  return total < 2 ? 0 : total - load.threads;
}
