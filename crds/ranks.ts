import type { CelRule } from './cel-rule.ts';

/** Number of ranks of a job: each process of each worker is one rank. */
export function ranksOf({ replicas, processesPerWorker }: { replicas: number; processesPerWorker: number }): number {
  return replicas * processesPerWorker;
}

/** All ranks train on the same number of samples in a step. */
export const divisible: CelRule = {
  rule: 'self.workers.replicas < 1 || self.workers.processesPerWorker < 1 || self.training.globalBatchSize % (self.workers.replicas * self.workers.processesPerWorker) == 0',
  message: 'training.globalBatchSize must be a multiple of workers.replicas × workers.processesPerWorker',
  fieldPath: '.training.globalBatchSize',
};
