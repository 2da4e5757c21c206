import type { ExcludedSize } from '@hayate/crds/elastic.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { Job } from './labels.ts';

/** Lists the worker counts from `min` to `max` in ascending order, without `excluded`. `max` is always included. */
export function usableSizes(min: number, max: number, excluded: readonly ExcludedSize[] = []): number[] {
  const isExcluded = (size: number) =>
    excluded.some(({ replicas, andFewer }) => size === replicas || (andFewer && size < replicas));
  const smaller = Array.from({ length: max - min }, (_, at) => min + at);
  return [...smaller.filter((size) => !isExcluded(size)), max];
}

/**
 * Returns an elastic job with `workers.replicas` set to its current size, and `workers.minReplicas` set to its smallest
 * usable size. Later code can then treat the job like a fixed-size job.
 */
export function atCurrentSize(job: Job, { elastic }: TrainingJobStatus): Job {
  const { minReplicas: min, replicas: max } = job.spec.workers;
  if (min === undefined) return job;
  const sizes = usableSizes(min, max, elastic?.excluded);
  // If the size in the status is unusable, use `max`. This can happen if the job was suspended, edited and resumed
  // before the operator noticed.
  const replicas = sizes.find((size) => size === elastic?.replicas) ?? max;
  const workers = { ...job.spec.workers, replicas, minReplicas: sizes[0]! };
  return { ...job, maxReplicas: max, spec: { ...job.spec, workers } };
}
