import type { ExcludedSize } from '@hayate/crds/elastic.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { Job } from './labels.ts';

/** The sizes from `min` to `max` that are not excluded, in ascending order. The full size is never excluded. */
export function usableSizes(min: number, max: number, excluded: readonly ExcludedSize[] = []): number[] {
  const isExcluded = (size: number) =>
    excluded.some(({ replicas, andFewer }) => size === replicas || (andFewer && size < replicas));
  const smaller = Array.from({ length: max - min }, (_, at) => min + at);
  return [...smaller.filter((size) => !isExcluded(size)), max];
}

/**
 * Gives an elastic job its current size as `workers.replicas`, and its smallest usable size as `workers.minReplicas`.
 * The rest of the planner can then treat it like any other job.
 */
export function atCurrentSize(job: Job, { elastic }: TrainingJobStatus): Job {
  const { minReplicas: min, replicas: max } = job.spec.workers;
  if (min === undefined) return job;
  const sizes = usableSizes(min, max, elastic?.excluded);
  // The recorded size may be unusable if the spec changed during a suspension that the operator missed.
  const replicas = sizes.find((size) => size === elastic?.replicas) ?? max;
  const workers = { ...job.spec.workers, replicas, minReplicas: sizes[0]! };
  return { ...job, maxReplicas: max, spec: { ...job.spec, workers } };
}
