import { phases, type TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { conditionOf, isTrue } from './conditions.ts';

/** A job as its metrics see it. */
export interface SeenJob {
  status: TrainingJobStatus;
  createdMs: number;
  /** GPUs that the job's pods hold now. */
  gpus: number;
  /** GPU seconds that the job's pods have held since the operator started. */
  gpuSeconds: number;
  nowMs: number;
}

/** One value, with the labels that it has besides the job's own. */
type Sample = [value: number, labels?: Record<string, string>];

interface JobMetric {
  name: string;
  /** Omitted = gauge. Prometheus takes a counter that falls for one that was reset. */
  type?: 'counter';
  help: string;
  labels?: readonly string[];
  /** Returns no sample while the value is unknown. */
  read: (job: SeenJob) => Sample[];
}

/** Metrics of a job. All of them also have the labels `namespace` and `job_name`. */
export const jobMetrics: readonly JobMetric[] = [
  {
    name: 'hayate_job_phase',
    help: '1 for the phase that the job is in, 0 for all others.',
    labels: ['phase'],
    read: ({ status }) => phases.map((phase) => [phase === (status.phase ?? 'Pending') ? 1 : 0, { phase }]),
  },
  {
    name: 'hayate_job_waiting_seconds',
    help: 'How long the job has been waiting to train: for nodes, for its workers to start, or for its next attempt. 0 when it trains, is suspended or has finished.',
    read: (job) => [[waitingSeconds(job)]],
  },
  {
    name: 'hayate_job_restarts_total',
    type: 'counter',
    help: 'Times that all workers started again, whatever the cause; resuming a suspended job does not count.',
    read: ({ status }) => [[(status.restarts?.counted ?? 0) + (status.restarts?.uncounted ?? 0)]],
  },
  {
    name: 'hayate_job_failure_timestamp_seconds',
    help: 'When an attempt of the job failed, with the cause and the rank that failed first; the last ten failures.',
    labels: ['attempt', 'cause', 'rank'],
    read: ({ status }) =>
      (status.failures ?? []).map((failure) => [
        Date.parse(failure.time) / 1000,
        { attempt: String(failure.attempt), cause: failure.class, rank: String(failure.rank ?? '') },
      ]),
  },
  {
    name: 'hayate_job_workers',
    help: 'Workers that the job wants.',
    read: ({ status }) => known(status.workers?.desired),
  },
  {
    name: 'hayate_job_workers_ready',
    help: 'Workers that train.',
    read: ({ status }) => known(status.workers?.ready),
  },
  { name: 'hayate_job_gpus', help: "GPUs that the job's pods hold.", read: ({ gpus }) => [[gpus]] },
  {
    name: 'hayate_job_gpu_seconds_total',
    type: 'counter',
    help: "GPU seconds that the job's pods have held since this operator started.",
    read: ({ gpuSeconds }) => [[gpuSeconds]],
  },
  {
    name: 'hayate_job_step',
    help: 'Steps done, as rank 0 reported last.',
    read: ({ status }) => known(status.progress?.step),
  },
  { name: 'hayate_job_steps', help: 'Steps to do.', read: ({ status }) => known(status.progress?.totalSteps) },
  {
    name: 'hayate_job_checkpoint_step',
    help: 'Step of the last checkpoint; a restart goes on from there.',
    read: ({ status }) => known(status.checkpoint?.step),
  },
  {
    name: 'hayate_job_progress_timestamp_seconds',
    help: 'When the job last made progress: a report with another step, or the moment when all workers were ready.',
    read: ({ status }) => known(progressMs(status) / 1000),
  },
  {
    name: 'hayate_job_loss',
    help: 'Mean loss over all ranks, as rank 0 reported last.',
    read: ({ status }) => known(status.progress?.loss),
  },
  {
    name: 'hayate_job_validation',
    help: 'What validation samples said of the model last, by metric: loss, accuracy from 0 to 1, and others.',
    labels: ['metric'],
    read: ({ status }) =>
      Object.entries(status.progress?.validation?.metrics ?? {}).flatMap(([metric, value]) =>
        known(value).map(([number]): Sample => [number, { metric }]),
      ),
  },
];

function known(value: number | string | undefined): Sample[] {
  const number = Number(value ?? Number.NaN);
  return Number.isNaN(number) ? [] : [[number]];
}

function waitingSeconds({ status, createdMs, nowMs }: SeenJob): number {
  const { phase = 'Pending' } = status;
  if (phase !== 'Pending' && phase !== 'Starting' && phase !== 'Restarting') return 0;
  // Running became false when the last attempt ended, Suspended when the job was resumed.
  const times = [changedMs(status, 'Running'), changedMs(status, 'Suspended')].filter((ms) => ms !== undefined);
  return Math.max(0, nowMs - Math.max(createdMs, ...times)) / 1000;
}

function progressMs(status: TrainingJobStatus): number {
  const readyMs = isTrue(status, 'Running') ? changedMs(status, 'Running') : undefined;
  return Math.max(Date.parse(status.progress?.time ?? '') || 0, readyMs ?? 0) || Number.NaN;
}

function changedMs(status: TrainingJobStatus, type: 'Running' | 'Suspended'): number | undefined {
  const condition = conditionOf(status, type);
  return condition === undefined ? undefined : Date.parse(condition.lastTransitionTime);
}
