import type { CelRule } from './cel-rule.ts';

/** Total number of ranks: one per worker process. */
export function worldSizeOf({
  replicas,
  processesPerWorker,
}: {
  replicas: number;
  processesPerWorker: number;
}): number {
  return replicas * processesPerWorker;
}

/** Every rank must get the same batch size. */
export const batchSizeDivisible: CelRule = {
  rule: 'self.workers.replicas < 1 || self.workers.processesPerWorker < 1 || self.training.globalBatchSize % (self.workers.replicas * self.workers.processesPerWorker) == 0',
  message: 'training.globalBatchSize must be a multiple of workers.replicas × workers.processesPerWorker',
  fieldPath: '.training.globalBatchSize',
};
