/** Total number of ranks: one per worker process. */
export function worldSizeOf(workers: { replicas: number; processesPerWorker: number }): number {
  return workers.replicas * workers.processesPerWorker;
}

/**
 * Splits a global batch into one batch of equal size per rank. If the ranks do not divide it, the last
 * `paddingSamples` places are padding, which the loss masks.
 */
export function splitBatch(globalBatchSize: number, worldSize: number): { batchSize: number; paddingSamples: number } {
  const batchSize = Math.ceil(globalBatchSize / worldSize);
  return { batchSize, paddingSamples: batchSize * worldSize - globalBatchSize };
}

/** Completes the sentence "padding …" with the share of the computation that it wastes. Undefined if there is none. */
export function describePadding(globalBatchSize: number, worldSize: number): string | undefined {
  const { batchSize, paddingSamples } = splitBatch(globalBatchSize, worldSize);
  if (paddingSamples === 0) return undefined;
  const places = batchSize * worldSize;
  const percent = Number(((100 * paddingSamples) / places).toPrecision(2));
  return `fills ${paddingSamples} of the ${places} places of a step, which wastes ${percent}% of the computation`;
}
