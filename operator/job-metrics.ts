import { acceleratorOf } from '@hayate/crds/accelerator.ts';
import { type TrainingJobStatus, trainingJobSpec, trainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { Counter, Gauge, type Registry } from 'prom-client';
import type { Clock } from './kube/clock.ts';
import type { Pod } from './kube/core.ts';
import { keyOf } from './kube/object.ts';
import { type JobSnapshot, jobMetrics } from './trainingjob/metrics.ts';
import type { Caches, StoredJob } from './trainingjob/observe.ts';
import { scheduledMs } from './trainingjob/startup.ts';

/**
 * Registers the per-job metrics. They are computed from the caches on each scrape, so deleted jobs disappear.
 * @param isForeign true for a namespace that another operator manages; its jobs are skipped to avoid double counting
 */
export function watchJobs(
  registry: Registry,
  caches: Pick<Caches, 'jobs' | 'pods'>,
  clock: Clock,
  isForeign: (namespace: string) => boolean,
): void {
  const snapshot = observer(caches, clock, isForeign);
  for (const { name, help, type, labels = [], read } of jobMetrics) {
    const configuration = { name, help, labelNames: ['namespace', 'job_name', ...labels], registers: [registry] };
    const samples = () =>
      snapshot().flatMap(({ metadata, ...job }) =>
        read(job).map(([value, more]) => ({
          labels: { namespace: metadata.namespace ?? '', job_name: metadata.name, ...more },
          value,
        })),
      );
    const metric: Counter | Gauge = new (type === 'counter' ? Counter : Gauge)({
      ...configuration,
      collect() {
        metric.reset();
        for (const { labels, value } of samples()) metric.inc(labels, value);
      },
    });
  }
}

/** Returns a function that takes a snapshot of all jobs. */
function observer(
  { jobs, pods }: Pick<Caches, 'jobs' | 'pods'>,
  clock: Clock,
  isForeign: (namespace: string) => boolean,
) {
  /** Cached objects are immutable, so each is parsed once. */
  const parsed = new WeakMap<StoredJob, { status: TrainingJobStatus; resourceName: string }>();
  const parse = (job: StoredJob) => {
    const workers = trainingJobSpec.safeParse(job.spec).data?.workers;
    return {
      status: trainingJobStatus.safeParse(job.status ?? {}).data ?? {},
      resourceName: workers === undefined ? '' : acceleratorOf(workers),
    };
  };
  let gpuSeconds = new Map<string, number>();
  let lastMs = clock.monotonicMs();

  return (): (JobSnapshot & Pick<StoredJob, 'metadata'>)[] => {
    const nowMs = clock.monotonicMs();
    const elapsedSeconds = (nowMs - lastMs) / 1000;
    const managed = jobs.list().filter(({ metadata }) => !isForeign(metadata.namespace ?? ''));
    const seen = managed.map((job) => {
      const { metadata } = job;
      const { status, resourceName } = parsed.get(job) ?? parse(job);
      parsed.set(job, { status, resourceName });
      const gpus = allocatedGpus(pods.indexed(keyOf(job)), resourceName);
      const uid = metadata.uid ?? '';
      return {
        metadata,
        status,
        createdMs: Date.parse(metadata.creationTimestamp ?? '') || 0,
        gpus,
        gpuSeconds: (gpuSeconds.get(uid) ?? 0) + gpus * elapsedSeconds,
        nowMs: clock.nowMs(),
      };
    });
    gpuSeconds = new Map(seen.map((job) => [job.metadata.uid ?? '', job.gpuSeconds]));
    lastMs = nowMs;
    return seen;
  };
}

/** GPUs allocated to pods that are scheduled and have not terminated. */
function allocatedGpus(pods: readonly Pod[], resourceName: string): number {
  const isTerminated = ({ status }: Pod) => status?.phase === 'Succeeded' || status?.phase === 'Failed';
  const holding = pods.filter((pod) => scheduledMs(pod) !== undefined && !isTerminated(pod));
  return holding
    .flatMap(({ spec }) => spec.containers)
    .reduce((sum, { resources }) => sum + Number(resources?.limits?.[resourceName] ?? 0), 0);
}
