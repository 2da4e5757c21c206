import { acceleratorOf, claimsGpus } from '@hayate/crds/accelerator.ts';
import { isManagedExternally } from '@hayate/crds/managed-by.ts';
import { type TrainingJobSpec, type TrainingJobStatus, trainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { Counter, Gauge, type Registry } from 'prom-client';
import type { Clock } from './kube/clock.ts';
import { hasEnded, type Pod } from './kube/core.ts';
import { keyOf } from './kube/object.ts';
import { type JobSnapshot, jobMetrics } from './trainingjob/metrics.ts';
import type { Caches, StoredJob } from './trainingjob/observe.ts';
import { scheduledMs } from './trainingjob/startup.ts';
import { checkSpec } from './trainingjob/stored-spec.ts';

type Workers = TrainingJobSpec['workers'];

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
  const snapshot = oncePerScrape(observer(caches, clock, isForeign));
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
        for (const { labels, value } of samples()) {
          // A tenant can write any number into a job's status. prom-client throws if a counter is negative or infinite,
          // which would fail the scrape for all jobs, so such a sample is left out.
          const isValid = type !== 'counter' || (Number.isFinite(value) && value >= 0);
          if (isValid) metric.inc(labels, value);
        }
      },
    });
  }
}

/**
 * Caches the result of `compute` until the next microtask. A Prometheus scrape collects all metrics synchronously, so
 * all metrics of one scrape share a single call of `compute`.
 */
function oncePerScrape<T>(compute: () => T): () => T {
  let value: T | undefined;
  return () => {
    if (value === undefined) queueMicrotask(() => (value = undefined));
    value ??= compute();
    return value;
  };
}

function observer(
  { jobs, pods }: Pick<Caches, 'jobs' | 'pods'>,
  clock: Clock,
  isForeign: (namespace: string) => boolean,
) {
  /** Jobs in the cache are immutable, so each job object is parsed only once. */
  const parsed = new WeakMap<StoredJob, { status: TrainingJobStatus; workers: Workers | undefined }>();
  const parse = (job: StoredJob) => {
    const workers = checkSpec(job).spec?.workers;
    return {
      status: trainingJobStatus.safeParse(job.status ?? {}).data ?? {},
      workers,
    };
  };
  let gpuSeconds = new Map<string, number>();
  let lastMs = clock.monotonicMs();

  return (): (JobSnapshot & Pick<StoredJob, 'metadata'>)[] => {
    const nowMs = clock.monotonicMs();
    const elapsedSeconds = (nowMs - lastMs) / 1000;
    const managed = jobs
      .list()
      .filter(({ metadata, spec }) => !isForeign(metadata.namespace ?? '') && !isManagedExternally(spec));
    const seen = managed.map((job) => {
      const { metadata } = job;
      const { status, workers } = parsed.get(job) ?? parse(job);
      parsed.set(job, { status, workers });
      const gpus = workers === undefined ? 0 : allocatedGpus(pods.indexed(keyOf(job)), workers);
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
function allocatedGpus(pods: readonly Pod[], workers: Workers): number {
  const holding = pods.filter((pod) => scheduledMs(pod) !== undefined && !hasEnded(pod));
  // The operator cannot read ResourceClaims. It counts the processes instead, because each process uses one GPU.
  if (claimsGpus(workers)) return holding.length * workers.processesPerWorker;
  const resourceName = acceleratorOf(workers);
  return holding
    .flatMap(({ spec }) => spec.containers)
    .reduce((sum, { resources }) => sum + Number(resources?.limits?.[resourceName] ?? 0), 0);
}
