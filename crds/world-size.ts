/** Total number of ranks: one per worker process. */
export function worldSizeOf(workers: { replicas: number; processesPerWorker: number }): number {
  return workers.replicas * workers.processesPerWorker;
}
