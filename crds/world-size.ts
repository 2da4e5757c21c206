export function worldSizeOf(workers: { replicas: number; processesPerWorker: number }): number {
  return workers.replicas * workers.processesPerWorker;
}

/**
 * Splits a global batch into one batch of equal size per rank. If `globalBatchSize` is not divisible by `worldSize`,
 * `paddingSamples` samples are appended as padding. The loss ignores the padding.
 */
export function splitBatch(globalBatchSize: number, worldSize: number): { batchSize: number; paddingSamples: number } {
  const batchSize = Math.ceil(globalBatchSize / worldSize);
  return { batchSize, paddingSamples: batchSize * worldSize - globalBatchSize };
}

/** Whether a global batch has enough samples to give each rank one whole micro-batch. The API requires this. */
export function fillsEveryRank(globalBatchSize: number, worldSize: number, microBatchSize = 1): boolean {
  return globalBatchSize >= worldSize * microBatchSize;
}

/** The padding of one step. Every rank runs the same number of micro-batches, and each micro-batch is full. */
export function paddingOfStep(globalBatchSize: number, worldSize: number, microBatchSize = 1): number {
  return splitBatch(globalBatchSize, worldSize * microBatchSize).paddingSamples;
}

/** Describes how much computation is wasted on padding the batch. Returns undefined if there is no padding. */
export function describePadding(globalBatchSize: number, worldSize: number, microBatchSize = 1): string | undefined {
  const paddingSamples = paddingOfStep(globalBatchSize, worldSize, microBatchSize);
  if (paddingSamples === 0) return undefined;
  const places = globalBatchSize + paddingSamples;
  const percent = Number(((100 * paddingSamples) / places).toPrecision(2));
  return `fills ${paddingSamples} of the ${places} places of a step, which wastes ${percent}% of the computation`;
}

/** The samples that `rank` trains on in one step, without padding. `batchSize` is the size of a rank's padded batch. */
export function samplesOfRank(globalBatchSize: number, batchSize: number, rank: number): number {
  return Math.max(0, Math.min(batchSize, globalBatchSize - rank * batchSize));
}
